//! Scans the store one page at a time, so that memory use does not depend on its size.

use std::ops::ControlFlow;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use idem::Identity;
use idem::call::Key;
use idem::store::protocol::{Found, InspectReply, Status};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::backend::Backend;
use crate::error::Error;
use crate::lookup::{self, records};
use crate::output::Output;
use crate::{id, summary};

const PROGRESS_DELAY: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct Filter {
    /// Only records of this operation
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    operation: Option<String>,
    /// Only records with this scope, as the caller passed it. Repeat it for each part of a tuple
    ///
    /// The records of a nested HTTP layer match the scope of the outermost layer that has one.
    #[arg(long, allow_negative_numbers = true)]
    scope: Vec<String>,
    /// Only records with this key, as the caller passed it. Repeat it for each part of a tuple
    ///
    /// An ID over 200 bytes is hashed, so only its exact scope and key find it. Other filters on the scope or key
    /// report how many such records they skipped. Write --key=-x if the value starts with a dash.
    #[arg(long, allow_negative_numbers = true)]
    key: Vec<String>,
    /// Only records whose key, or a part of it, starts with this text
    ///
    /// For example, `evt_1@` finds a webhook's `evt_1@<digest>`.
    #[arg(long, value_name = "TEXT", conflicts_with = "key", allow_negative_numbers = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    key_prefix: Option<String>,
    /// Only records with one of these statuses; "unknown" includes "crashed"
    #[arg(long, value_delimiter = ',', value_parser = STATUSES)]
    status: Vec<String>,
    /// Only records whose latest attempt started at least this long ago, such as 5m
    ///
    /// Corrupt records have no age, so neither this filter nor --newer-than excludes them.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    older_than: Option<Duration>,
    /// Only records whose latest attempt started at most this long ago
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    newer_than: Option<Duration>,
}

/// The number of records that a scan saw.
#[derive(Default)]
pub(crate) struct Tally {
    seen: usize,
    matched: usize,
    /// Records that may match, but whose ID hides their scope and key.
    hashed: usize,
}

pub(crate) const STATUSES: [&str; 7] =
    ["in_flight", "crashed", "unknown", "released", "completed", "failed", "corrupt"];

/// Returns whether `scope` is that of an inner HTTP layer whose outermost scope is `outer`. Layers without a scope leave empty parts.
fn is_nested_in(scope: &[String], outer: &[String]) -> bool {
    let [marker, layers @ ..] = scope else { return false };
    let outermost = layers.iter().find(|layer| !layer.is_empty());
    marker == "nested" && Key::of(outer).is_ok_and(|outer| outermost.is_some_and(|text| text == outer.as_str()))
}

impl Filter {
    fn matches(&self, reply: &InspectReply) -> bool {
        let wants = |status| self.status.is_empty() || self.status.iter().any(|wanted| wanted == status);
        match reply {
            InspectReply::Known(known) => {
                (wants(known.status.as_str()) || (known.status == Status::Crashed && wants("unknown")))
                    && self.older_than.is_none_or(|age| known.age() >= age)
                    && self.newer_than.is_none_or(|age| known.age() <= age)
            }
            InspectReply::Absent => false,
            // The age of a corrupt record is unknown, so no age can rule it out.
            _ => wants("corrupt"),
        }
    }

    /// Returns whether the scope and key match, or `None` if the ID is a digest that does not tell.
    fn matches_key(&self, identity: &Identity) -> Option<bool> {
        if self.scope.is_empty() && self.key.is_empty() && self.key_prefix.is_none() {
            return Some(true);
        }
        let Some((scope, key)) = identity.scope_parts().zip(identity.key_parts()) else {
            let is_same = lookup::identity(identity.name(), &self.scope, &self.key).ok()? == *identity;
            return (is_same || !self.scope.is_empty()).then_some(is_same);
        };
        let is = |wanted: &[String], parts: &[String]| wanted.is_empty() || wanted == parts;
        let has_prefix = |prefix: &str| key.iter().any(|part| part.starts_with(prefix));
        let has_scope = is(&self.scope, &scope) || is_nested_in(&scope, &self.scope);
        Some(has_scope && is(&self.key, &key) && self.key_prefix.as_deref().is_none_or(has_prefix))
    }

    /// Returns the operations to scan. The name may have been copied from an ID, where it is escaped.
    fn operations(&self) -> Vec<Option<String>> {
        let Some(name) = &self.operation else { return vec![None] };
        let copied = id::parse(&format!("{name}::")).ok().filter(|id| !name.contains(':') && id.name() != name);
        copied.map(|id| id.name().to_owned()).into_iter().chain([name.clone()]).map(Some).collect()
    }

    /// Passes the matching records of each page to `visit`, which must suspend the progress bar while it prints.
    pub(crate) async fn scan(
        &self,
        backend: &Backend,
        mut visit: impl FnMut(&[Found], &ProgressBar) -> Result<ControlFlow<()>, Error>,
    ) -> Result<Tally, Error> {
        let style = ProgressStyle::with_template("{spinner} {human_pos} records scanned in {elapsed}")?;
        let progress = ProgressBar::hidden().with_style(style).with_finish(ProgressFinish::AndClear);
        let mut tally = Tally::default();
        for operation in self.operations() {
            let mut listing = backend.engine.list(operation.map(Into::into));
            while let Some(mut page) = listing.next_page().await? {
                if progress.is_hidden() && progress.elapsed() > PROGRESS_DELAY {
                    progress.set_draw_target(ProgressDrawTarget::stderr());
                }
                progress.inc(page.len() as u64);
                tally.seen += page.len();
                page.retain(|found| {
                    let matches =
                        if self.matches(&found.reply) { self.matches_key(&found.identity) } else { Some(false) };
                    tally.hashed += usize::from(matches.is_none());
                    matches == Some(true)
                });
                tally.matched += page.len();
                if !page.is_empty() && visit(&page, &progress)?.is_break() {
                    return Ok(tally);
                }
            }
        }
        Ok(tally)
    }

    /// Prints what the scan could not see and, if nothing matched, where it looked.
    pub(crate) async fn explain(&self, tally: &Tally, backend: &Backend, out: &Output) -> Result<(), Error> {
        backend.warn_of_replica(out).await?;
        if tally.hashed > 0 {
            out.remark(&format!(
                "Skipped {} with a hashed ID. Only the exact --scope and --key can find those.",
                records(tally.hashed)
            ));
        }
        if tally.matched > 0 {
            return Ok(());
        }
        let seen = match &self.operation {
            Some(operation) if tally.seen == 0 => lookup::census(backend, operation).await,
            Some(_) => format!("saw {} of this operation", records(tally.seen)),
            None => format!("saw {}", records(tally.seen)),
        };
        out.remark(&format!("No matching records in {}: {seen}.", backend.location));
        let exact = self.operation.as_ref().and_then(|name| lookup::identity(name, &self.scope, &self.key).ok());
        match exact {
            Some(identity) if summary::is_held(&backend.engine.read(&identity).await?) => {
                out.remark(&format!("However, {}.", summary::HELD));
            }
            _ if backend.is_postgres() => out.remark("Calls in open transactions are not listed."),
            _ => {}
        }
        Ok(())
    }
}
