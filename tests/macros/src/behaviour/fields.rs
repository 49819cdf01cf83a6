//! The three fixes for a body that reads data from `self`: a scope separates the records, `fingerprint` compares the
//! field, and `skip` changes no record.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use idem::{Engine, Error, ErrorKind, idempotent};

struct Importer<'a> {
    tenant: u64,
    is_dry_run: bool,
    url: &'a str,
    written: &'a AtomicU32,
}

impl Importer<'_> {
    #[idempotent(name = "import", scope = (self.tenant, self.is_dry_run), key = file, skip(self.url))]
    async fn import(&self, file: &str, rows: u32) -> Result<String, Error> {
        if !self.is_dry_run {
            self.written.fetch_add(rows, SeqCst);
        }
        Ok(format!("{}/{}", self.url, self.tenant))
    }
}

#[tokio::test]
async fn fields_in_the_scope_separate_tenants_and_dry_runs() {
    idem::test_engine!();
    let written = AtomicU32::new(0);
    let importer = |tenant, is_dry_run| Importer { tenant, is_dry_run, url: "a", written: &written };
    for (tenant, is_dry_run, rows) in [(1, true, 0), (1, false, 5), (2, false, 10), (2, false, 10)] {
        assert_eq!(importer(tenant, is_dry_run).import("file", 5).await, Ok(format!("a/{tenant}")));
        assert_eq!(written.load(SeqCst), rows);
    }
}

#[tokio::test]
async fn a_skipped_field_is_not_part_of_the_record() {
    let engine = Engine::in_memory();
    let call = engine.operation("import").key("file").scope(&(1_u64, false)).fingerprint(&(5_u32,));
    call.run(async |_| Ok::<_, Error>("stored".to_owned())).await.unwrap();

    let written = AtomicU32::new(0);
    let importer = Importer { tenant: 1, is_dry_run: false, url: "b", written: &written };
    assert_eq!(idem::with_engine(engine, importer.import("file", 5)).await.unwrap(), "stored");
    assert_eq!(written.load(SeqCst), 0);
}

struct Payout<'a> {
    id: u64,
    cents: u32,
    region: &'a str,
    paid: &'a AtomicU32,
}

impl Payout<'_> {
    #[idempotent(name = "pay", key = (self.id, day), fingerprint = (self.cents, note), skip(self.region), at_most_once)]
    async fn pay(&self, day: u8, note: &str, gateway: &Engine) -> Result<(), Error> {
        self.paid.fetch_add(self.cents, SeqCst);
        // The gateway of one region fails after it has paid.
        let receipt = (self.region != "failing").then_some(day);
        gateway.operation("receipt").key(&receipt).run(async |_| Ok(())).await
    }
}

#[tokio::test]
async fn an_amount_in_the_fingerprint_is_not_paid_again_after_it_has_changed() {
    idem::test_engine!();
    let (paid, gateway) = (AtomicU32::new(0), Engine::in_memory());
    let payout = |cents| Payout { id: 1, cents, region: "eu", paid: &paid };
    assert_eq!(payout(100).pay(1, "rent", &gateway).await, Ok(()));
    assert_eq!(payout(900).pay(1, "rent", &gateway).await.unwrap_err().kind(), ErrorKind::Mismatch);
    assert_eq!(payout(100).pay(1, "rent", &gateway).await, Ok(()));
    assert_eq!(paid.load(SeqCst), 100);
}

#[tokio::test]
async fn a_key_stays_blocked_after_a_skipped_setting_has_changed() {
    idem::test_engine!();
    let (paid, gateway) = (AtomicU32::new(0), Engine::in_memory());
    let payout = |region| Payout { id: 1, cents: 100, region, paid: &paid };
    payout("failing").pay(1, "rent", &gateway).await.unwrap_err();
    assert_eq!(payout("eu").pay(1, "rent", &gateway).await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
    assert_eq!(paid.load(SeqCst), 100);
}
