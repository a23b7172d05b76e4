//! Parses access control lists in Mosquitto's format. A file is refused if a line is invalid or misleading, for example
//! if Mosquitto would take a trailing comment as part of the topic.

use mast_base::user_file::invisible::{self, Invisible};
use mast_base::user_file::{self, LineError};
use mast_config::rules::is_filter;
use std::path::{Path, PathBuf};

use mast_core::authz::{Acl, Grant, Rule, Subject};

/// Why an ACL file is refused.
#[derive(Debug, thiserror::Error)]
pub enum AclFileError {
    #[error("{}", user_file::describe(path, source))]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{}:{line}: {problem}", path.display())]
    Line { path: PathBuf, line: u32, problem: AclProblem },
}

/// What is wrong with one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclProblem {
    #[error("expected `user`, `topic` or `pattern`, not `{0}`")]
    UnknownWord(String),
    #[error("missing value after `{0}`")]
    Missing(&'static str),
    #[error("invalid access type `{0}`: expected read, write, readwrite or deny")]
    UnknownAccess(String),
    #[error("`{0}` is not a valid topic filter")]
    BadFilter(String),
}

/// An invalid or misleading line.
#[derive(Debug, thiserror::Error)]
pub enum Mistake {
    #[error(transparent)]
    Syntax(#[from] AclProblem),
    #[error(transparent)]
    Invisible(#[from] Invisible),
    #[error("`{0}` would be part of the user name or topic; put a comment on its own line, starting with #")]
    Comment(String),
    #[error("the quotes in `{0}` would be part of the user name or topic; remove them")]
    Quoted(String),
    #[error("`{0}` would be the topic; write one access type, a space and then the topic")]
    AccessAsTopic(String),
    #[error("the full-width character in `{0}` is not a wildcard; type # or +")]
    FalseWildcard(String),
}

impl Mistake {
    /// Maps to the closest variant of the public [`AclProblem`].
    fn into_problem(self) -> AclProblem {
        match self {
            Mistake::Syntax(problem) => problem,
            Mistake::Invisible(Invisible(c)) => AclProblem::UnknownWord(c.escape_unicode().collect()),
            Mistake::Comment(text) | Mistake::Quoted(text) => AclProblem::UnknownWord(text),
            Mistake::AccessAsTopic(text) => AclProblem::UnknownAccess(text),
            Mistake::FalseWildcard(text) => AclProblem::BadFilter(text),
        }
    }
}

/// The meaning of one line.
pub enum Statement<'a> {
    Blank,
    User(&'a str),
    Topic(Grant, &'a str),
    Pattern(Grant, &'a str),
}

/// Reads and parses an ACL file.
pub fn read(path: &Path) -> Result<Acl, AclFileError> {
    let unusable = |source| AclFileError::Io { path: path.to_owned(), source };
    parse_lines(&user_file::read_text(path).map_err(unusable)?).map_err(|(line, mistake)| match mistake {
        Mistake::Syntax(problem) => AclFileError::Line { path: path.to_owned(), line, problem },
        other => unusable(LineError { line: line as usize, problem: other.into() }.into()),
    })
}

/// Parses the text of an ACL file. The error holds the line number and the problem.
pub fn parse(text: &str) -> Result<Acl, (u32, AclProblem)> {
    parse_lines(text).map_err(|(line, mistake)| (line, mistake.into_problem()))
}

fn parse_lines(text: &str) -> Result<Acl, (u32, Mistake)> {
    let mut rules = Vec::new();
    let mut user = Subject::Anonymous;
    for (line, content) in (1u32..).zip(text.lines()) {
        let (subject, grant, filter) = match parse_line(content).map_err(|mistake| (line, mistake))? {
            Statement::Blank => continue,
            Statement::User(name) => {
                user = Subject::User(name.to_owned());
                continue;
            }
            Statement::Topic(grant, filter) => (user.clone(), grant, filter),
            Statement::Pattern(grant, filter) => (Subject::Pattern, grant, filter),
        };
        rules.push(Rule { subject, grant, filter: filter.to_owned(), line });
    }
    Ok(Acl::new(rules))
}

pub fn parse_line(line: &str) -> Result<Statement<'_>, Mistake> {
    let content = invisible::trim_start(line).trim_ascii_end();
    if content.is_empty() || content.starts_with('#') {
        invisible::check_comment(content)?;
        return Ok(Statement::Blank);
    }
    let (word, rest) = split_word(content);
    invisible::check(word)?;
    match word {
        "user" if rest.is_empty() => Err(AclProblem::Missing("user").into()),
        "user" => check_value(rest).map(|()| Statement::User(rest)),
        "topic" => parse_rule(rest, "topic").map(|(grant, filter)| Statement::Topic(grant, filter)),
        "pattern" => parse_rule(rest, "pattern").map(|(grant, filter)| Statement::Pattern(grant, filter)),
        other => Err(AclProblem::UnknownWord(shorten(other)).into()),
    }
}

fn split_word(text: &str) -> (&str, &str) {
    match text.split_once([' ', '\t']) {
        Some((word, rest)) => (word, rest.trim_start_matches([' ', '\t'])),
        None => (text, ""),
    }
}

fn grant_of(word: &str) -> Option<Grant> {
    match word {
        "read" => Some(Grant::Read),
        "write" => Some(Grant::Write),
        "readwrite" => Some(Grant::ReadWrite),
        "deny" => Some(Grant::Deny),
        _ => None,
    }
}

/// `[read|write|readwrite|deny] filter`. A filter may contain spaces only after an access type.
fn parse_rule<'a>(rest: &'a str, word: &'static str) -> Result<(Grant, &'a str), Mistake> {
    let (first, more) = split_word(rest);
    if first.is_empty() {
        return Err(AclProblem::Missing(word).into());
    }
    invisible::check(first)?;
    // `topic deny` and `topic deny:a` would grant a topic of that name, and `topic read deny a` one with a space.
    let (grant, filter, misplaced_access) = if more.is_empty() {
        (Grant::ReadWrite, first, first.split([':', '=', ',']).next())
    } else {
        let grant = grant_of(first).ok_or_else(|| AclProblem::UnknownAccess(shorten(first)))?;
        (grant, more, more.split_once(' ').map(|(word, _)| word))
    };
    check_value(filter)?;
    if misplaced_access.is_some_and(|word| grant_of(&word.to_ascii_lowercase()).is_some()) {
        return Err(Mistake::AccessAsTopic(shorten(filter)));
    }
    if filter.split('/').any(|level| matches!(level, "\u{FF03}" | "\u{FF0B}")) {
        return Err(Mistake::FalseWildcard(shorten(filter)));
    }
    if is_filter(filter) { Ok((grant, filter)) } else { Err(AclProblem::BadFilter(shorten(filter)).into()) }
}

/// Checks a user name or filter. It extends to the end of the line, because the format has no trailing comments or quoting.
fn check_value(value: &str) -> Result<(), Mistake> {
    let starts_comment = |at: &usize| {
        let (before, rest) = value.split_at(*at);
        let starts_word = before.ends_with(char::is_whitespace);
        let ends_word =
            |mark: &str| rest.strip_prefix(mark).is_some_and(|after| after.starts_with(char::is_whitespace));
        starts_word && ["#", "//", ";", "--", "/*"].iter().any(|mark| rest.starts_with(mark))
            || ends_word("//")
            || ends_word(";")
            || rest == ";"
    };
    if let Some(at) = value.char_indices().map(|(at, _)| at).find(starts_comment) {
        return Err(Mistake::Comment(shorten(&value[at..])));
    }
    invisible::check(value)?;
    let is_quote = |c| matches!(c, '"' | '\'' | '`' | '\u{2018}'..='\u{201F}');
    if value.starts_with(is_quote) && value.ends_with(is_quote) {
        return Err(Mistake::Quoted(shorten(value)));
    }
    Ok(())
}

fn shorten(text: &str) -> String {
    text.chars().take(64).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::authz::Access;

    const LIST: &str = "\
# This affects access control for clients with no username.
topic read $SYS/#

\tuser roger smith
topic foo/bar
topic deny  foo/bar/with space
topic read a topic with spaces

# This affects all clients.
pattern write $SYS/broker/connection/%c/state
pattern readwrite dev/%u/#
";

    #[test]
    fn a_mosquitto_acl_file_parses_unchanged() {
        let acl = parse(LIST).unwrap_or_else(|e| panic!("{e:?}"));
        let roger = Subject::User("roger smith".into());
        let seen: Vec<_> =
            acl.rules().iter().map(|r| (r.line, r.subject.clone(), r.grant, r.filter.as_str())).collect();
        assert_eq!(
            seen,
            [
                (2, Subject::Anonymous, Grant::Read, "$SYS/#"),
                (5, roger.clone(), Grant::ReadWrite, "foo/bar"),
                (6, roger.clone(), Grant::Deny, "foo/bar/with space"),
                (7, roger, Grant::Read, "a topic with spaces"),
                (10, Subject::Pattern, Grant::Write, "$SYS/broker/connection/%c/state"),
                (11, Subject::Pattern, Grant::ReadWrite, "dev/%u/#"),
            ]
        );
        assert!(acl.check(None, "c", Access::Receive, "$SYS/broker/uptime").allowed);
        assert!(acl.check(Some("roger smith"), "c", Access::Publish, "dev/roger smith/x").allowed);
    }

    #[test]
    fn an_empty_acl_file_denies_everything() {
        let acl = parse("# nothing\n").unwrap_or_else(|e| panic!("{e:?}"));
        assert!(!acl.check(None, "c", Access::Publish, "a").allowed);
    }

    #[test]
    fn an_invalid_acl_line_is_refused_with_its_line_number() {
        let refused = |text: &str| parse(text).err();
        assert_eq!(refused("\nusr ann"), Some((2, AclProblem::UnknownWord("usr".into()))));
        assert_eq!(refused("user"), Some((1, AclProblem::Missing("user"))));
        assert_eq!(refused("topic"), Some((1, AclProblem::Missing("topic"))));
        assert_eq!(refused("topic rw a/b"), Some((1, AclProblem::UnknownAccess("rw".into()))));
        assert_eq!(refused("topic read a/#/b"), Some((1, AclProblem::BadFilter("a/#/b".into()))));
        assert_eq!(refused("topic a+/b"), Some((1, AclProblem::BadFilter("a+/b".into()))));
    }
}
