//! `mast passwd`: edits the users of a password file. It accepts the flags and file formats of mosquitto_passwd, and
//! writes argon2id hashes.

use std::{
    io::{BufRead, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use zeroize::Zeroizing;

use super::{Failure, print};
use mast_base::user_file::Limit;
use mast_core::identity::{RESERVED_USER_REASON, is_reserved_user};
use mast_net::auth::hash::StoredHash;
use mast_net::auth::password_file::{Edit, Edited, check_name, edit_text, replace_file};

#[derive(Debug, Args)]
pub struct PasswdArgs {
    /// Create a new file; it must not exist yet.
    #[arg(short, conflicts_with = "delete")]
    create: bool,
    /// Take the password from the command line, where others may see it.
    #[arg(short, conflicts_with = "delete", requires = "password")]
    batch: bool,
    /// Delete the user.
    #[arg(short = 'D')]
    delete: bool,
    /// Store a SCRAM-SHA-256 verifier, so that the user can also log in with that method.
    #[arg(long, conflicts_with = "delete")]
    scram: bool,
    /// The password file.
    file: PathBuf,
    /// The user.
    user: String,
    /// The password, with -b.
    password: Option<String>,
}

pub fn run(args: PasswdArgs) -> Result<(), Failure> {
    check_user(&args.user)?;
    let text = read(&args.file, args.create)?;
    let (new_text, edited) = if args.delete {
        edit(&text, &Edit::Delete { user: &args.user }, &args.file)?
    } else {
        check_name(&args.user).map_err(|mistake| Failure::usage(format!("invalid user name: {mistake}")))?;
        if is_reserved_user(&args.user) {
            return Err(Failure::usage(RESERVED_USER_REASON));
        }
        let password = match args.password {
            Some(password) if args.batch => Zeroizing::new(password.into_bytes()),
            Some(_) => {
                return Err(Failure::usage(
                    "a password on the command line needs -b; omit the password to be prompted for it",
                ));
            }
            None => read_password()?,
        };
        if password.is_empty() {
            return Err(Failure::new("the password is empty"));
        }
        // Any other hash would end the user's SCRAM logins.
        let has_verifier = mast_net::auth::password_file::PasswordFile::parse(&text)
            .is_ok_and(|file| file.find(&args.user).is_some_and(|hash| hash.is_scram()));
        let create = if args.scram || has_verifier { StoredHash::create_scram } else { StoredHash::create };
        let hash = create(&password).map_err(|e| Failure::new(e.to_string()))?;
        edit(&text, &Edit::Set { user: &args.user, hash: &hash }, &args.file)?
    };
    if edited == Edited::NotFound {
        return Err(Failure::new(format!("{}: there is no user {}", args.file.display(), args.user)));
    }
    replace_file(&args.file, &new_text).map_err(|e| io_failure(&args.file, &e))?;
    let done = match edited {
        Edited::Added => "added",
        Edited::Updated => "changed",
        Edited::Deleted | Edited::NotFound => "deleted",
    };
    print(format!("user {} {done}; a running broker applies the change on SIGHUP\n", args.user).as_bytes())
}

fn check_user(user: &str) -> Result<(), Failure> {
    let bad = user.is_empty()
        || user.starts_with('#')
        || user.trim() != user
        || user.chars().any(|c| c == ':' || c.is_control());
    if bad {
        let what =
            "a user name must not be empty, start with #, contain a colon, or start or end with a space";
        return Err(Failure::usage(what));
    }
    Ok(())
}

fn read(file: &Path, create: bool) -> Result<String, Failure> {
    match mast_base::user_file::read_text(file) {
        Ok(_) if create => {
            let what = format!("{} already exists: omit -c to modify it", file.display());
            Err(Failure::new(what))
        }
        Ok(text) => Ok(text),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        Err(e) => Err(io_failure(file, &e)),
    }
}

fn edit(text: &str, edit: &Edit<'_>, file: &Path) -> Result<(String, Edited), Failure> {
    edit_text(text, edit)
        .map_err(|(line, problem)| Failure::new(format!("{}:{line}: {problem}", file.display())))
}

fn io_failure(file: &Path, e: &std::io::Error) -> Failure {
    Failure::new(format!("{}: {e}", file.display()))
}

/// Reads a password. On a terminal it prompts twice, without echo; otherwise it reads one line.
fn read_password() -> Result<Zeroizing<Vec<u8>>, Failure> {
    if !std::io::stdin().is_terminal() {
        return read_line();
    }
    let _echo_off = EchoOff::new().map_err(|e| Failure::new(e.to_string()))?;
    let first = prompt("Password: ")?;
    let second = prompt("Again: ")?;
    if first == second { Ok(first) } else { Err(Failure::new("the passwords do not match")) }
}

fn prompt(text: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut err = std::io::stderr().lock();
    let shown = err.write_all(text.as_bytes()).and_then(|()| err.flush());
    let line = read_line();
    let ended = err.write_all(b"\n");
    shown.and(ended).map_err(|e| Failure::new(e.to_string()))?;
    line
}

fn read_line() -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut line = Zeroizing::new(Vec::new());
    let read = std::io::stdin().lock().take(Limit::SMALL.bytes() + 1).read_until(b'\n', &mut line);
    read.and_then(|size| Limit::SMALL.check(size as u64))
        .map_err(|e| Failure::new(format!("standard input: {e}")))?;
    while line.last().is_some_and(|b| *b == b'\n' || *b == b'\r') {
        line.pop();
    }
    Ok(line)
}

/// Disables terminal echo until it is dropped.
struct EchoOff {
    before: rustix::termios::Termios,
}

impl EchoOff {
    fn new() -> std::io::Result<Self> {
        use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
        let stdin = std::io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Flush, &silent)?;
        Ok(Self { before })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        use rustix::termios::{OptionalActions, tcsetattr};
        if let Err(e) = tcsetattr(std::io::stdin(), OptionalActions::Flush, &self.before) {
            eprintln!("mast: failed to restore terminal echo: {e}; run `stty echo`");
        }
    }
}
