//! An operator's commands against a cluster. The functions here panic like assertions.

use std::process::{Output, Stdio};

use serde_json::Value;

use crate::binary::TestBinary;
use crate::wait::wait_until;

/// The arguments of a command: a line with spaces between its words, or a list of words.
pub trait CommandLine {
    /// The arguments, one by one.
    fn words(&self) -> Vec<&str>;
}

impl CommandLine for str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl CommandLine for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl CommandLine for [&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> CommandLine for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

/// Runs commands such as `shard list` with the flag `--store`.
#[derive(Clone, Debug)]
pub struct Operator {
    binary: TestBinary,
    /// The value of `--store`.
    pub addresses: String,
}

impl Operator {
    /// An operator who runs `binary` against the stores at `addresses`.
    pub fn new(binary: TestBinary, addresses: String) -> Self {
        Self { binary, addresses }
    }

    /// All arguments of a command, for a test that starts the process itself.
    pub fn args(&self, line: &(impl CommandLine + ?Sized)) -> Vec<String> {
        let mut words = line.words();
        words.extend(["--store", &self.addresses]);
        words.into_iter().map(str::to_owned).collect()
    }

    /// Runs a command once. The command may fail.
    pub fn run(&self, line: &(impl CommandLine + ?Sized)) -> Output {
        let mut command = self.binary.command(self.args(line));
        command.stdin(Stdio::null()).output().expect("the binary starts")
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn must(&self, line: &(impl CommandLine + ?Sized)) -> String {
        let output = self.run(line);
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
        stdout.into_owned()
    }

    /// Repeats a command until it succeeds, because a busy node may seem to be down.
    #[track_caller]
    pub fn retry(&self, line: &(impl CommandLine + ?Sized)) -> Output {
        let mut last = None;
        wait_until(&line.words().join(" "), || last.insert(self.run(line)).status.success());
        last.expect("the command has run")
    }

    /// Runs a command that must succeed, and returns its JSON.
    #[track_caller]
    pub fn json(&self, line: &(impl CommandLine + ?Sized)) -> Value {
        parse_json(&self.print_json(line.words()))
    }

    /// Like [`Self::json`], for a command that prints one object a line.
    #[track_caller]
    pub fn json_lines(&self, line: &(impl CommandLine + ?Sized)) -> Vec<Value> {
        self.print_json(line.words()).lines().map(parse_json).collect()
    }

    /// Runs a command that must fail with exit code 1, and with all `parts` in its error.
    #[track_caller]
    pub fn expect_refusal(&self, line: &(impl CommandLine + ?Sized), parts: &[&str]) {
        let words = line.words();
        let output = self.run(line);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{words:?}: {errors}");
        for part in parts {
            assert!(errors.contains(part), "{words:?}: `{part}` is missing: {errors}");
        }
    }

    #[track_caller]
    fn print_json(&self, mut words: Vec<&str>) -> String {
        words.extend(["--output", "json"]);
        self.must(words.as_slice())
    }
}

/// Parses what a command has printed. The panic quotes a text that is not JSON.
pub fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}
