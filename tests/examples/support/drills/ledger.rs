//! The downstream service of every recipe, and the ledger that judges what it has seen.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::fleet;

thread_local! {
    pub(crate) static LEDGER: RefCell<Ledger> = RefCell::default();
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// How long a request takes. Its side effect comes after a quarter of that.
    pub(crate) work: Duration,
    pub(crate) is_down: bool,
    /// Whether the next request hangs.
    pub(crate) ignores_next: bool,
    /// The stage at which every request for item 0 fails.
    pub(crate) bad_item: Option<Stage>,
    requests: Vec<Request>,
    /// The items whose side effect the service has confirmed.
    confirmed: BTreeSet<u64>,
    /// The items that the recipe has reported as done.
    reported: BTreeSet<u64>,
    findings: BTreeSet<Finding>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Stage {
    BeforeEffect,
    AfterEffect,
}

struct Request {
    item: u64,
    has_acted: bool,
    end: End,
}

/// What has become of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Running,
    Confirmed,
    Failed,
    /// Its future was dropped in a live process.
    Cancelled,
    /// Its process has ended.
    Killed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// An item was reported as done before the service had confirmed it.
    FalseReport,
    /// An item was never done, or never reported as done.
    Lost,
    /// A side effect happened again, after a request that ended in this way.
    Repeat(End),
    /// Two requests ran concurrently.
    Overlap,
}

impl Ledger {
    pub(crate) fn is_done(&self, items: u64) -> bool {
        (0..items).all(|item| self.reported.contains(&item))
    }

    pub(crate) fn findings(&self, items: u64) -> BTreeSet<Finding> {
        let is_complete = match self.bad_item {
            Some(_) => (1..items).all(|item| self.confirmed.contains(&item)),
            None => self.is_done(items),
        };
        let mut findings = self.findings.clone();
        findings.extend((!is_complete).then_some(Finding::Lost));
        findings
    }

    fn begin(&mut self, item: u64) -> usize {
        if self.requests.iter().any(|request| request.end == End::Running) {
            self.findings.insert(Finding::Overlap);
        }
        self.requests.push(Request { item, has_acted: false, end: End::Running });
        self.requests.len() - 1
    }

    fn act(&mut self, index: usize) -> Result<()> {
        self.fail_at(Stage::BeforeEffect, index)?;
        let item = self.requests[index].item;
        let earlier = self.requests.iter().rfind(|request| request.item == item && request.has_acted);
        self.findings.extend(earlier.map(|request| Finding::Repeat(request.end)));
        self.requests[index].has_acted = true;
        Ok(())
    }

    fn confirm(&mut self, index: usize) -> Result<()> {
        self.fail_at(Stage::AfterEffect, index)?;
        self.requests[index].end = End::Confirmed;
        self.confirmed.insert(self.requests[index].item);
        Ok(())
    }

    fn fail_at(&mut self, stage: Stage, index: usize) -> Result<()> {
        let request = &mut self.requests[index];
        if self.is_down || (request.item == 0 && self.bad_item == Some(stage)) {
            request.end = End::Failed;
            anyhow::bail!("the downstream service failed");
        }
        Ok(())
    }
}

/// Notes the end of a request that is dropped.
struct Running(usize);

impl Drop for Running {
    fn drop(&mut self) {
        LEDGER.with_borrow_mut(|ledger| {
            let end = &mut ledger.requests[self.0].end;
            if *end == End::Running {
                *end = if fleet::is_alive() { End::Cancelled } else { End::Killed };
            }
        });
    }
}

/// Performs the side effect of `item`, and confirms it later.
pub async fn perform(item: u64) -> Result<()> {
    let work = LEDGER.with_borrow(|ledger| ledger.work);
    let request = Running(LEDGER.with_borrow_mut(|ledger| ledger.begin(item)));
    if LEDGER.with_borrow_mut(|ledger| std::mem::take(&mut ledger.ignores_next)) {
        std::future::pending::<()>().await;
    }
    sleep(work / 4).await;
    LEDGER.with_borrow_mut(|ledger| ledger.act(request.0))?;
    sleep(work * 3 / 4).await;
    LEDGER.with_borrow_mut(|ledger| ledger.confirm(request.0))
}

/// Notes that the recipe has told its caller that `items` are done.
pub fn report_done(items: Range<u64>) {
    LEDGER.with_borrow_mut(|ledger| {
        ledger.reported.extend(items);
        if !ledger.reported.is_subset(&ledger.confirmed) {
            ledger.findings.insert(Finding::FalseReport);
        }
    });
}
