//! Measures Redis memory and throughput with and without compression.

use std::fmt;
use std::sync::Arc;

use idem::{Engine, Policy, RedisStore};
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::{Value, json};
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive};
use crate::memory::{FEW_KEYS, Filled, each};
use crate::plan::Plan;
use crate::stats::median;

/// Each pair holds the uncompressed figure, then the compressed one.
#[derive(Serialize)]
pub(crate) struct Compression {
    json_bytes: f64,
    bytes_per_record: [f64; 2],
    first_per_second: [f64; 2],
}

pub(crate) fn measure(runtime: &Runtime, plan: Plan) -> Result<Compression, Failure> {
    let server = RedisServer::builder().without_aof().start()?;
    let mut rng = StdRng::seed_from_u64(1);
    let invoices: Arc<[Value]> = (0..256).map(|_| invoice(&mut rng)).collect();
    let with_policy = |policy| {
        let engine = Engine::builder(RedisStore::from_url(&server.url())?).policy(policy).build()?;
        let invoices = Arc::clone(&invoices);
        Ok::<_, Failure>(move |key: String| {
            let invoice = invoices[rand::random_range(..invoices.len())].clone();
            let call = engine.operation("bench.invoice").key(&key);
            async move { call.run(async |_| Ok::<_, Failure>(invoice)).await.map(drop) }
        })
    };
    let sides = [with_policy(Policy::new())?, with_policy(Policy::new().compress_above(512))?];
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..plan.rounds {
        for (call, rates) in sides.clone().into_iter().zip(&mut rates) {
            server.command(&["FLUSHALL"])?;
            let first = move |caller, number| call(effect::key(0, caller, number));
            rates.push(runtime.block_on(drive(64, Stop::After(plan.round), first))?.per_second);
        }
    }
    let filled = Filled { runtime, server: &server, keys: FEW_KEYS };
    let [uncompressed, compressed] = sides.map(|call| filled.by(call));
    Ok(Compression {
        json_bytes: each(invoices.iter().map(|invoice| invoice.to_string().len()).sum(), invoices.len()),
        bytes_per_record: [uncompressed?, compressed?],
        first_per_second: rates.map(|rates| median(&rates)),
    })
}

/// Generates a paid invoice of about 3 kB. Its identifiers are random, and so barely compressible.
fn invoice(rng: &mut StdRng) -> Value {
    const PRODUCTS: [&str; 5] =
        ["Team plan, monthly", "Additional storage (500 GB)", "Priority support", "API overage", "Audit log add-on"];
    let created = rng.random_range(1_700_000_000..1_800_000_000_u64);
    let amounts: Vec<u64> = (0..rng.random_range(3..=5)).map(|_| rng.random_range(100..90_000)).collect();
    let total: u64 = amounts.iter().sum();
    let mut id = |prefix: &str, length| format!("{prefix}{}", Alphanumeric.sample_string(rng, length));
    let lines: Vec<_> = amounts
        .iter()
        .zip(PRODUCTS)
        .map(|(amount, description)| {
            json!({
                "id": id("line_", 24), "description": description, "quantity": 1, "amount": amount,
                "price": { "id": id("price_", 24), "product": id("product_", 14), "currency": "eur" },
                "period": { "start": created, "end": created + 2_592_000 }, "prorated": false, "discounts": [],
                "tax": { "amount": amount * 19 / 100, "rate": id("rate_", 24), "inclusive": true },
            })
        })
        .collect();
    let customer = json!({
        "id": id("customer_", 14), "name": id("", 18), "email": id("", 12) + "@example.com", "phone": null,
        "address": { "street": id("", 20), "city": "Hamburg", "postal_code": "20095", "country": "DE" },
        "vat_number": id("DE", 9), "preferred_locales": ["de-DE", "en-GB"], "tax_exempt": false,
    });
    let payment = json!({
        "id": id("payment_", 24), "status": "succeeded", "captured_at": created + 7, "refunded": false,
        "card": { "brand": "visa", "expires": "2029-08", "funding": "credit", "fingerprint": id("", 16) },
        "checks": { "address": "pass", "security_code": "pass", "three_d_secure": "frictionless" },
        "risk": { "level": "normal", "score": total % 60, "message": "Approved by the issuing bank." },
        "authorization_code": id("", 6), "network_reference": id("", 15), "ledger_entry": id("entry_", 24),
        "statement_descriptor": "EXAMPLE CLOUD", "failure_reason": null, "processing_fee": total / 70,
    });
    json!({
        "id": id("invoice_", 24), "number": id("", 12), "status": "paid", "created": created, "currency": "eur",
        "total": total, "amount_paid": total, "amount_outstanding": 0, "due_date": null, "collection": "automatic",
        "subscription": id("subscription_", 24), "customer": customer, "payment": payment, "lines": lines,
        "receipt_url": id("https://billing.example.com/receipts/", 80),
        "pdf_url": id("https://billing.example.com/invoices/", 80),
        "footer": "Thank you for your business. Please quote the invoice number in any correspondence.",
        "metadata": { "order": id("", 32), "channel": "web", "cost_center": "engineering" },
    })
}

impl fmt::Display for Compression {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| JSON results of {:.0} bytes | Uncompressed | Compressed | Ratio |", self.json_bytes)?;
        writeln!(out, "|---|--:|--:|--:|")?;
        let rows = [("Bytes per record", self.bytes_per_record), ("First calls/s", self.first_per_second)];
        for (name, [plain, compressed]) in rows {
            writeln!(out, "| {name} | {plain:.0} | {compressed:.0} | {:.2} |", compressed / plain)?;
        }
        Ok(())
    }
}
