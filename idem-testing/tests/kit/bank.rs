//! A fake of the systems that handlers change.

use std::sync::{Arc, Mutex};

use idem::testing::{Failure, Simulation, crash_point};

#[derive(Clone, Default)]
pub(crate) struct Bank(Arc<Mutex<Vec<(String, &'static str)>>>);

impl Bank {
    pub(crate) async fn book(&self, entry: &'static str) {
        crash_point("booking").await;
        self.0.lock().unwrap().push((String::new(), entry));
        crash_point("booked").await;
    }

    /// Ignores the entry if `key` was used before.
    pub(crate) async fn book_once(&self, key: &str, entry: &'static str) {
        crash_point("booking").await;
        if !self.0.lock().unwrap().iter().any(|(used, _)| used == key) {
            self.0.lock().unwrap().push((key.to_owned(), entry));
        }
        crash_point("booked").await;
    }

    pub(crate) async fn find(&self, entry: &'static str) -> Result<Option<()>, idem::Error> {
        crash_point("searching").await;
        Ok(self.entries().contains(&entry).then_some(()))
    }

    pub(crate) fn entries(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().iter().map(|(_, entry)| *entry).collect()
    }
}

pub(crate) fn simulation() -> Simulation<'static, Bank> {
    Simulation::new(|_| Bank::default())
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: Result<T, Failure>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}
