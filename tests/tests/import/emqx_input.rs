//! `mast import emqx` on damaged files, and on variants of valid ones.

use super::emqx::{import, prepare};
use crate::support::{assert_contains, sh};

/// `pack` writes bad.tar.gz from the unpacked export, and `record` appends an item with the given size and term to a table.
const TOOLS: &str = r#"rm -rf emqx-export bad*; tar xzf default.tar.gz; table=emqx-export/mnesia/emqx_acl
    pack() { tar czf bad.tar.gz "$@" emqx-export; }
    record() { printf "$1bWLA\x83h\x03w\x08emqx_acl$2" >> $table; }
    repeat() { printf "$1%.0s" $(seq $2); }"#;

#[test]
fn bad_input_is_refused_with_its_name_and_cause() {
    let broker = prepare("", "");
    let archives = [
        ("head -c 900 default.tar.gz > bad.tar.gz", "damaged archive"),
        ("(head -c -8 default.tar.gz; printf 12345678) > bad.tar.gz", "checksum"),
        ("truncate -s 1G bad.tar.gz", "larger than the limit"),
        (
            "truncate -s 1G emqx-export/big; tar c emqx-export/big | head -c 9999 | gzip > bad.tar.gz",
            "unpacks to more",
        ),
        ("pack -P --transform s,^,../,", "outside the export's directory"),
        ("ln -s ../acl.conf emqx-export/link; pack", "link is not a regular file"),
        ("rm emqx-export/META.hocon; pack", "not an export"),
        ("truncate -s -3 $table; pack", "emqx_acl: table: a record is cut short"),
        (r"record '\0\0\0\x12' 'l\xff\xff\xff\xff'; pack", "emqx_acl: table: a record is cut short"),
        (r"record '\0\0\xf0\0' $(repeat 'h\1' 40000); pack", "emqx_acl: table: nested"),
    ];
    let configurations = [
        ("repeat 'a{' 9999 > bad", "bad:1: configuration: nested"),
        ("repeat a. 9999 > bad", "bad:1: configuration: nested"),
        ("(echo a =; repeat [ 9999) > bad", "bad:2: configuration: nested"),
        ("echo 'include \"bad\"' > bad", "bad:1: include: bad includes itself"),
        ("echo 'include \"../emqx.conf\"' > bad", "outside EMQX's etc directory"),
        ("yes 'include \"emqx.conf\"' | head -99 > bad || true", "at most 64 files"),
        ("echo 'a = ${HOME}' > bad", "substitutions are not resolved"),
        ("echo 'authorization = deny' > bad", "authorization: expected an object"),
        ("echo 'allow_anonymous = false' > bad", "EMQX 4"),
    ];
    let acls = [
        ("repeat { 9999 > bad", "bad:1: ACL: nested"),
        ("echo '{deny, all}' > bad", "bad:1: ACL: expected a full stop"),
        ("echo '{deny, all, pubsub, []}.' > bad", "bad:1: ACL: the action"),
    ];
    let users = [
        ("echo ann,secret,false > bad", "the first line must be"),
        (r"printf 'user_id,password\na\n' > bad", "line 2: the row has fewer cells"),
        (r#"printf 'user_id;password\na;"b\nc;d' > bad"#, "line 2: a cell has a line break"),
        ("echo user_id,password,salt > bad", "must be named password_hash"),
        (r#"echo '[{"user_id": "a"}]' > bad"#, "entry 1 must have either"),
        (r#"(echo '[{"is_superuser":'; repeat [ 9999) > bad"#, "recursion limit"),
        ("truncate -s 1G bad", "larger than the limit"),
    ];
    let misplaced_users = [("echo user_id,password > bad.csv", "pass it with --users")];
    for (arguments, cases) in [
        ("bad.tar.gz", &archives[..]),
        ("bad", &configurations),
        ("emqx.conf --acl bad", &acls),
        ("emqx.conf --users bad", &users),
        ("bad.csv", &misplaced_users),
    ] {
        for (script, cause) in cases {
            sh(&broker, &format!("{TOOLS}; {script}"));
            assert_contains(&import(&broker, arguments, 1), &["Errors\n  bad", cause, "nothing was written"]);
            assert!(!broker.dir().join("out").exists(), "{script}");
        }
    }
}

#[test]
fn a_ban_of_an_unknown_form_closes_the_listeners() {
    let broker = prepare("", "");
    let rename = "LC_ALL=C sed -i s/clientid_re/clientid_rx/ emqx-export/mnesia/emqx_banned_rules";
    sh(&broker, &format!("{TOOLS}; {rename}; pack"));
    let report = import(&broker, "emqx.conf bad.tar.gz", 3);
    assert_contains(&report, &["its form is unknown", "refuses every client"]);
}

#[test]
fn ordinary_variants_of_text_files_give_the_same_result() {
    let broker = prepare(
        "# A comment\nauthorization { no_match: deny } // another\n",
        "% A comment\n{allow, all, all,\n [\"a/#\"]}.\n",
    );
    sh(&broker, r"printf 'user_id,password,is_superuser\nann,pw,false\n' > users.csv; mkdir in");
    let result = |filter: &str| {
        sh(
            &broker,
            &format!("for file in emqx.conf acl.conf users.csv; do {filter} < $file > in/$file; done"),
        );
        import(&broker, "in/emqx.conf --acl in/acl.conf --users in/users.csv 2> progress", 0)
            + &sh(&broker, "cat out/mast.toml")
    };
    let expected = result("cat");
    assert_contains(&expected, &["users: 1 ", "a/#"]);
    for filter in [
        r"sed 's/$/\r/'",
        r"sed '1s/^/\xef\xbb\xbf/'",
        "iconv -t UTF-16",
        "head -c -1",
        r"sed 's/,/ ,\t/g; s/$/ /'",
    ] {
        assert_eq!(result(filter), expected, "{filter}");
    }
}

#[test]
fn an_acl_that_would_not_fit_into_memory_is_refused_with_the_reason() {
    let entries = String::from_iter(
        (0..25_000).map(|n| format!("{{allow, {{clientid, \"dev{n}\"}}, all, [\"d/{n}/#\"]}}.\n")),
    );
    let broker = prepare("", &entries);
    let report =
        crate::support::sh_fails(&broker, "ulimit -d 300000; mast import emqx emqx.conf --etc . --out out");
    assert_contains(&report, &["MiB of memory", "placeholders"]);
}
