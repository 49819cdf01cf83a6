//! Compares the provider's charges with the orders, their credits and the job's log.

use std::collections::BTreeMap;

use super::Setup;
use super::buyers::{Buyer, Habit};
use super::fleet::{Fleet, KILLED};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    ChargedTwice,
    /// The order is marked as paid, but its charges and credits are not one each of its total.
    PaidWithAnotherAmount,
    CreditedButNotPaid,
    NotCredited,
    NotMailed,
    ChangedTotalNotReported,
    TotalChangedDespiteItsLock,
    BlockedWithoutKillOrTimeout,
    StillPending,
}

/// Returns each order's faults. `blocked` has the references whose outcome was unknown.
#[allow(clippy::print_stdout, reason = "the counts show what a run has covered")]
pub(super) async fn orders(fleet: &Fleet, buyers: &[Buyer], blocked: &[String], setup: Setup) -> Vec<(String, Fault)> {
    let shop = &fleet.shop;
    let (log, mails, replies) = (shop.log(), shop.mock.mails(), fleet.replies.take());
    let mut faults = Vec::new();
    let (mut charge_count, mut credit_count, mut new_totals) = (0, 0, 0);
    for buyer in buyers {
        let reference = buyer.reference();
        let sql = "SELECT cents, receipt IS NOT NULL,
            array(SELECT cents FROM credits WHERE (tenant, order_id) = ($1, $2)),
            EXISTS (SELECT FROM pending WHERE (tenant, order_id) = ($1, $2))
            FROM orders WHERE (tenant, id) = ($1, $2)";
        let query = sqlx::query_as(sql).bind(buyer.tenant).bind(&buyer.order);
        let (total, is_paid, credits, is_pending): (i64, bool, Vec<i64>, bool) =
            query.fetch_one(&shop.db).await.unwrap();
        let charges = shop.mock.charges(&reference);
        let has_changed = charges.iter().any(|cents| *cents != total);
        let report = [format!("tenant={}", buyer.tenant), format!("order={:?}", buyer.order)];
        let is_reported = log.lines().any(|line| {
            report.iter().all(|part| line.contains(part))
                && (line.contains("another amount") || line.contains("TotalChanged"))
        });
        let is_mailed = shop.mock.find(&reference).is_some_and(|receipt| mails.contains(&receipt));
        let was_killed = replies.contains(&(reference.clone(), KILLED.to_owned()));
        let may_block = was_killed || buyer.habit == Habit::ClicksOnceAndTimesOut;

        let checks = [
            (Fault::ChargedTwice, charges.len() > 1),
            (Fault::PaidWithAnotherAmount, is_paid && (charges != [total] || credits != [total])),
            (Fault::CreditedButNotPaid, !is_paid && !credits.is_empty()),
            (Fault::NotCredited, charges == [total] && credits.is_empty()),
            (Fault::NotMailed, setup.has_job && is_paid && !is_mailed),
            (Fault::ChangedTotalNotReported, has_changed && !(is_reported && is_pending)),
            (Fault::TotalChangedDespiteItsLock, has_changed && setup.locks_totals),
            (Fault::BlockedWithoutKillOrTimeout, blocked.contains(&reference) && !may_block),
            (Fault::StillPending, setup.has_job && is_pending && !has_changed),
        ];
        faults
            .extend(checks.into_iter().filter(|(_, is_found)| *is_found).map(|(fault, _)| (reference.clone(), fault)));
        charge_count += charges.len();
        credit_count += credits.len();
        new_totals += usize::from(has_changed);
    }

    let mut counts = BTreeMap::new();
    for (_, reply) in &replies {
        *counts.entry(reply.as_str()).or_insert(0) += 1;
    }
    println!("{charge_count} charges, {credit_count} credits, {new_totals} new totals, {} blocked", blocked.len());
    println!("replies: {counts:?}");
    // A run proves nothing unless its faults have occurred.
    assert!(["Ok", "Declined", "PoolTimedOut", KILLED].iter().all(|reply| counts.contains_key(reply)));
    assert!(!blocked.is_empty() && (new_totals > 0 || setup.locks_totals));
    faults
}
