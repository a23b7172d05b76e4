//! Parses the lines of mosquitto.conf. There are no inline comments: booleans and numbers ignore further words, and
//! text takes the rest of the line.

use super::plan::Plan;
use crate::report::{Outcome, Place};
use mast_base::user_file::invisible::{self, Invisible};
use std::path::PathBuf;

const BLANK: [char; 2] = [' ', '\t'];

#[derive(Clone, Debug)]
pub(super) struct Line {
    pub place: Place,
    pub option: String,
    pub value: String,
}

impl Line {
    /// Parses the option lines of a file, skipping blank lines and comments.
    pub fn all(file: &Place, text: &str) -> Vec<Line> {
        let lines = (1..).zip(text.lines()).map(|(number, line)| (number, line.trim_matches(BLANK)));
        let lines =
            lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
                let (option, value) = line.split_once(BLANK).unwrap_or((line, ""));
                Line {
                    place: file.at(number),
                    option: option.into(),
                    value: value.trim_matches(BLANK).into(),
                }
            });
        lines.collect()
    }

    /// The option's name, without a value that follows it by mistake, as in `remote_password=secret`.
    pub fn name(&self) -> &str {
        let end = self.option.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.' | '-'));
        &self.option[..end.unwrap_or(self.option.len()).min(64)]
    }

    /// Rejects invisible characters, except in a password.
    pub fn check_visible(&self) -> Result<(), Invisible> {
        invisible::check(&self.option)?;
        if self.option.ends_with("password") { Ok(()) } else { self.words().try_for_each(invisible::check) }
    }

    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.value.split(BLANK).filter(|word| !word.is_empty())
    }

    pub fn word(&self) -> &str {
        self.words().next().unwrap_or_default()
    }

    pub fn text(&self) -> Result<&str, &'static str> {
        Some(&*self.value).filter(|value| !value.is_empty()).ok_or("the value is missing")
    }

    /// Relative paths start at the working directory, as they do in Mosquitto.
    pub fn path(&self) -> Result<PathBuf, &'static str> {
        std::path::absolute(self.text()?).map_err(|_| "the working directory is not available")
    }

    pub fn flag(&self) -> Result<bool, &'static str> {
        match self.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err("expected true or false"),
        }
    }

    pub fn number(&self) -> Result<i64, &'static str> {
        self.word().parse().map_err(|_| "expected a number")
    }
}

/// The options of one scope, in their order.
#[derive(Clone, Debug, Default)]
pub(super) struct Options(Vec<Line>);

impl Options {
    pub fn push(&mut self, line: Line) {
        self.0.push(line);
    }

    pub fn get(&self, option: &str) -> Option<&Line> {
        self.0.iter().rfind(|line| line.option == option)
    }

    pub fn lines(&self) -> &[Line] {
        &self.0
    }

    /// Removes every line of an option and its aliases.
    pub fn take_all(&mut self, names: &[&str]) -> Vec<Line> {
        self.0.extract_if(.., |line| names.contains(&&*line.option)).collect()
    }

    /// Removes an option and its aliases, and returns the line that applies: the last.
    pub fn take(&mut self, plan: &mut Plan<'_>, names: &[&str]) -> Option<Line> {
        let mut lines = self.take_all(names);
        let last = lines.pop()?;
        for line in &lines {
            plan.note(line, Outcome::NotNeeded, format!("replaced by {}", last.place));
        }
        Some(last)
    }

    /// Like [`Options::take`], for a valid boolean.
    pub fn flag(&mut self, plan: &mut Plan<'_>, names: &[&str]) -> Option<(Line, bool)> {
        let line = self.take(plan, names)?;
        plan.checked(&line, line.flag()).map(|flag| (line, flag))
    }

    /// Like [`Options::take`], for a number. As in Mosquitto 2.0, only leading digits count, and a word without any is
    /// 0.
    pub fn number(&mut self, plan: &mut Plan<'_>, names: &[&str]) -> Option<(Line, i64)> {
        let line = self.take(plan, names)?;
        plan.checked(&line, line.text())?;
        let number = line.number().unwrap_or_else(|_| {
            let digits = line.word().split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
            let number = digits.parse().unwrap_or(0);
            let note = format!("\"{}\" is not a number; Mosquitto 2.0 reads it as {number}", line.word());
            plan.note(&line, Outcome::Changed, note);
            number
        });
        Some((line, number))
    }

    /// Reports the options of `table` with their outcome and note, and any other as unknown.
    pub fn finish(self, plan: &mut Plan<'_>, table: &[(&[&str], Outcome, &str)]) {
        for line in &self.0 {
            match table.iter().find(|(names, ..)| names.contains(&&*line.option)) {
                Some((_, outcome, note)) => plan.note(line, *outcome, *note),
                None => plan.note(line, Outcome::Error, "unknown option"),
            }
        }
    }
}
