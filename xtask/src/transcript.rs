//! Follows the output of a command, to repeat at the end of a run why the command failed.

use std::collections::VecDeque;

/// The most lines that are repeated for one failure.
const MAX_LINES: usize = 30;

#[derive(Default)]
pub(crate) struct Transcript {
    /// The number of tests that have passed or failed.
    pub(crate) tests: usize,
    /// The last lines, which explain a failure that is not a test's.
    tail: VecDeque<String>,
    /// The test binary that is running, as cargo names it.
    binary: String,
    /// Whether that binary has yet to print its result.
    is_unfinished: bool,
    /// Whether the lines belong to the last of `failures`.
    is_in_failure: bool,
    failures: Vec<Failure>,
}

struct Failure {
    title: String,
    lines: Vec<String>,
}

impl Transcript {
    pub(crate) fn push(&mut self, line: &str) {
        if let Some(name) = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----")) {
            self.failures.push(Failure { title: format!("{name} in {}", self.binary), lines: Vec::new() });
            self.is_in_failure = true;
        } else if line == "failures:" {
            self.is_in_failure = false;
        } else if let Some(failure) = self.failures.last_mut().filter(|_| self.is_in_failure) {
            failure.lines.push(line.to_owned());
        } else if let Some(result) = line.strip_prefix("test result: ") {
            self.tests += executed(result);
            self.is_unfinished = false;
        } else if let Some(binary) = started(line) {
            self.note_crash();
            binary.clone_into(&mut self.binary);
            self.is_unfinished = true;
        } else if line.contains("process didn't exit successfully") && !self.binary.is_empty() {
            // A binary can also crash after it has printed its result.
            self.is_unfinished |= line.contains("(signal: ");
        }
        if self.tail.len() == MAX_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(line.to_owned());
    }

    /// Returns each failed test with its message, or else the last lines of the output.
    pub(crate) fn explain(mut self) -> String {
        self.note_crash();
        if self.failures.is_empty() {
            return Vec::from(self.tail).join("\n");
        }
        let failures: Vec<_> = self.failures.iter().map(Failure::describe).collect();
        failures.join("\n\n")
    }

    fn note_crash(&mut self) {
        if self.is_unfinished {
            let title = format!("{} did not exit normally", self.binary);
            self.failures.push(Failure { title, lines: self.tail.iter().cloned().collect() });
        }
    }
}

impl Failure {
    /// Keeps the lines from the last panic on, because the test's own panic follows any that it provoked.
    fn describe(&self) -> String {
        let is_informative = |line: &&String| !line.is_empty() && !line.starts_with("note: run with `RUST_BACKTRACE");
        let lines: Vec<_> = self.lines.iter().filter(is_informative).map(String::as_str).collect();
        let last_lines = lines.len().saturating_sub(MAX_LINES);
        let last_panic = lines.iter().rposition(|line| line.contains("panicked at"));
        let start = last_panic.map_or(last_lines, |panic| panic.min(last_lines));
        let message: Vec<_> = lines.into_iter().skip(start).take(MAX_LINES).collect();
        format!("{}:\n{}", self.title, message.join("\n"))
    }
}

/// Returns the test binary that cargo starts with `line`, whose first word may be colored.
fn started(line: &str) -> Option<&str> {
    let (word, rest) = line.split_once("   Running").or_else(|| line.split_once("Doc-tests"))?;
    let is_status = word.trim().is_empty() || word.starts_with('\x1b');
    let binary = rest.split_once(' ')?.1;
    // `cargo run` quotes its command.
    (is_status && !binary.starts_with('`')).then_some(binary)
}

/// Returns the number of tests that ran, according to a line such as `ok. 3 passed; 0 failed; 1 ignored`.
fn executed(result: &str) -> usize {
    let words: Vec<_> = result.split(' ').collect();
    let counts = words.windows(2).filter(|pair| ["passed;", "failed;"].contains(&pair[1]));
    counts.filter_map(|pair| pair[0].parse::<usize>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(output: &str) -> Transcript {
        let mut transcript = Transcript::default();
        output.lines().for_each(|line| transcript.push(line));
        transcript
    }

    const PASSING: &str = "     Running tests/b.rs (target/b-2)
running 3 tests
test result: ok. 2 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s
";

    #[test]
    fn each_failed_test_is_repeated_with_its_panic_however_much_output_surrounds_it() {
        let noise = "a log line\n".repeat(100);
        let transcript = read(&format!(
            "\x1b[1m\x1b[92m     Running\x1b[0m tests/a.rs (target/a-1)
failures:

---- one stdout ----
{noise}
thread 'one' panicked at tests/a.rs:3:5:
1 is not 2
{noise}
---- two stdout ----
Error: \"no server\"
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace

failures:
    one
    two

test result: FAILED. 1 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s
{PASSING}{noise}"
        ));
        assert_eq!(transcript.tests, 5);
        let text = transcript.explain();
        assert!(
            text.starts_with("one in tests/a.rs (target/a-1):\nthread 'one' panicked at tests/a.rs:3:5:\n1 is not 2")
        );
        assert!(text.ends_with("\n\ntwo in tests/a.rs (target/a-1):\nError: \"no server\""), "{text}");
    }

    #[test]
    fn a_crashed_binary_is_reported_with_its_last_lines() {
        let crash = "  process didn't exit successfully: `target/a-1` (signal: 11, SIGSEGV)";
        for result in ["", "test result: ok. 1 passed; 0 failed;"] {
            let text = read(&format!("     Running tests/a.rs (target/a-1)\n{result}\n{crash}\n{PASSING}")).explain();
            assert!(text.starts_with("tests/a.rs (target/a-1) did not exit normally:"), "{text}");
            assert!(text.ends_with(crash), "{text}");
        }
    }

    #[test]
    fn another_failure_is_explained_by_the_last_lines() {
        let text = read(&format!("{}error: could not compile `idem-core`", "   Compiling x\n".repeat(100))).explain();
        assert_eq!(text.lines().count(), MAX_LINES);
        assert!(text.ends_with("error: could not compile `idem-core`"));
    }
}
