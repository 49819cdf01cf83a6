//! The report of [`Engine::preflight`](crate::Engine::preflight): which faults a deployment survives.

use std::fmt;

/// A fault that can make a store lose records, so that duplicates run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// The server reaches its memory limit.
    FullMemory,
    /// The server process crashes and restarts, while its host keeps running.
    ServerCrash,
    /// The server's host crashes, losing whatever was not flushed to disk.
    HostCrash,
    /// A replica replaces the primary.
    Failover,
}

impl Fault {
    /// Every fault that a [`Preflight`] grades.
    pub const ALL: &[Self] = &[Self::FullMemory, Self::ServerCrash, Self::HostCrash, Self::Failover];

    /// Returns a stable, machine-readable name, such as `host_crash`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::FullMemory => "full_memory",
            Self::ServerCrash => "server_crash",
            Self::HostCrash => "host_crash",
            Self::Failover => "failover",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.as_str().replace('_', " "))
    }
}

/// Whether records survive a [`Fault`]. Grades are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Grade {
    /// Claims and results that have reached the policy's durability level survive.
    Survives,
    /// The store could not tell, for example because the server denied a command.
    Unknown,
    /// Records can be lost.
    Loses,
}

impl Grade {
    /// Returns a stable, machine-readable name, such as `survives`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Survives => "survives",
            Self::Unknown => "unknown",
            Self::Loses => "loses",
        }
    }
}

impl fmt::Display for Grade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A [`Grade`] for each [`Fault`], with the setting that decides it.
///
/// The `Display` impl prints one line per fault, followed by the warnings.
///
/// # Grades
///
/// | Fault | Redis survives with | `PostgresStore` survives with |
/// |---|---|---|
/// | `FullMemory` | `maxmemory-policy noeviction` | Any settings |
/// | `ServerCrash` | `appendonly yes`, after the first rewrite | A logged table |
/// | `HostCrash` | Also `Fsynced`, or `appendfsync always` and `no-appendfsync-on-rewrite no` | Also `fsync` and `full_page_writes` |
/// | `Failover` | `Replicated` to every replica | Synchronous replication, graded `Unknown` because idem cannot see which standby would be promoted |
///
/// `SqliteStore` survives every fault except `Failover`, because its file has no replica.
///
/// Each grade is that of the worst server, at the weaker of the policy's claim and result durability levels. Every
/// replica is taken into account unless it has `replica-priority 0`, including a retired replica until `SENTINEL RESET`
/// or `CLUSTER FORGET` removes it. A denied `CONFIG GET`, an unreadable replica or a long AOF rewrite can make a grade
/// `Unknown`.
///
/// Read the [`warnings`](Self::warnings) too, because [`require`](Self::require) ignores them. With
/// `appendfsync everysec`, `ServerCrash` is graded `Survives` with a warning: Redis delays writes to the AOF during a
/// slow fsync, so a crash at that moment can lose up to 2 s of them. To rule that out, require `HostCrash`.
///
/// # Managed services
///
/// Managed services often deny `CONFIG GET`. Preflight reports each setting that it could not read:
///
/// | Unreadable setting | Read with | Result |
/// |---|---|---|
/// | `maxmemory-policy` | `INFO` | `FullMemory` is `Unknown` |
/// | `appendonly` | `INFO` | `ServerCrash` is `Unknown`, and so is `HostCrash` without `Fsynced` |
/// | `appendfsync` | `CONFIG GET` | A warning. Without `Fsynced`, `HostCrash` is also `Unknown` |
/// | `no-appendfsync-on-rewrite` | `CONFIG GET` | A warning with `Fsynced`. Otherwise, `HostCrash` is at best `Unknown` |
/// | `min-replicas-to-write` | `INFO` | A warning |
/// | `cluster-require-full-coverage` | `CONFIG GET` | A warning |
///
/// Preflight cannot see durability in a managed service's storage layer or, without Sentinel or Cluster, a disconnected
/// replica.
#[derive(Debug, Clone, Default)]
pub struct Preflight {
    findings: [Option<(Grade, String)>; Fault::ALL.len()],
    warnings: Vec<String>,
    /// An optional improvement that `idem doctor` mentions. It is no risk, and so no warning. Not public API.
    #[doc(hidden)]
    pub suggestion: Option<&'static str>,
    /// Why the store would refuse a new key of a call that must not repeat, for `idem doctor`. Not public API.
    #[doc(hidden)]
    pub refusal: Option<String>,
}

impl Preflight {
    /// Creates a report for a store to fill in. A fault is [`Unknown`](Grade::Unknown) until it is reported.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Grades `fault`. If a fault is reported several times, for example once per shard, the worst grade stays.
    pub fn report(&mut self, fault: Fault, grade: Grade, reason: impl Into<String>) {
        let finding = &mut self.findings[fault as usize];
        if finding.as_ref().is_none_or(|(worst, _)| grade > *worst) {
            *finding = Some((grade, reason.into()));
        }
    }

    /// Adds a warning, unless the report already contains it.
    pub fn warn(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Returns whether records survive `fault`.
    #[must_use]
    pub fn grade(&self, fault: Fault) -> Grade {
        self.findings[fault as usize].as_ref().map_or(Grade::Unknown, |(grade, _)| *grade)
    }

    /// Returns the reason for the grade of `fault`, including what to change. The wording is not stable.
    #[must_use]
    pub fn reason(&self, fault: Fault) -> &str {
        self.findings[fault as usize].as_ref().map_or("the store does not check this", |(_, reason)| reason)
    }

    /// Returns the risks that affect no grade, such as settings that reduce availability.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

impl fmt::Display for Preflight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for &fault in Fault::ALL {
            write!(f, "{separator}{fault:<12}  {:<8}  {}", self.grade(fault), self.reason(fault))?;
            separator = "\n";
        }
        self.warnings.iter().try_for_each(|warning| write!(f, "\nwarning: {warning}"))
    }
}
