//! The dead letters and redriven entries of a Redis Streams group.

use std::time::{Duration, UNIX_EPOCH};

use compat::queue::{Fields, connect, message, next};
use compat::redrive::{self, Group, HISTORY};
use idem::queue::{Reason, RedisStreams, Redrive, Source};
use test_support::RedisServer;

use crate::queues::{assert_carries, read};

fn released(release: &str) -> Group {
    serde_json::from_str(&read(release, "redrive.json")).expect("JSON")
}

/// Restores the group as if its consumer had stopped long ago.
async fn load(redis: &RedisServer, Group { streams, pending, hashes }: &Group) {
    let mut load = redis::pipe();
    for (key, entries) in streams {
        for (id, fields) in entries {
            load.cmd("XADD").arg((key, id, fields));
        }
    }
    for (key, entries) in pending {
        load.cmd("XGROUP").arg(("CREATE", key, "billing", "$"));
        for (id, count) in entries {
            load.cmd("XCLAIM").arg((
                key,
                "billing",
                "idem-0",
                0,
                id,
                "TIME",
                1,
                "RETRYCOUNT",
                count,
                "FORCE",
                "JUSTID",
            ));
        }
    }
    for (key, fields) in hashes {
        for (name, value) in fields {
            // Make the retry due, whatever this machine's clock says.
            let due = value.split_once(' ').map(|(_, history)| format!("1 {history}"));
            load.cmd("HSET").arg((key, name, due.as_ref().unwrap_or(value)));
        }
    }
    load.exec_async(&mut connect(redis).await).await.unwrap();
}

/// Describes each field, with a placeholder for each entry id or time.
fn masked(fields: &Fields) -> Vec<String> {
    let is_variable = |word: &str| word.len() >= 13 && word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let mask = |text: String| {
        let words = text.split([' ', '/', ':']).filter(|word| is_variable(word) && !HISTORY.contains(word));
        words.fold(text.clone(), |text, word| text.replacen(word, "*", 1))
    };
    fields.iter().map(|(name, value)| mask(format!("{name} {value}"))).collect()
}

async fn check_redrive(release: &str) {
    let redis = RedisServer::start().expect("redis-server");
    load(&redis, &released(release)).await;
    let source = redrive::source(&redis).await;
    let mut deliveries = vec![next(&source).await, next(&source).await, next(&source).await];
    assert_eq!(source.redrive_with(Redrive::new().newer_than(Duration::MAX)).await.unwrap().total_selected(), 2);
    deliveries.extend([next(&source).await, next(&source).await]);
    deliveries.sort_by_key(|delivery| delivery.message.id.clone());
    let expected = [
        ("crashed", 1, "0:0:0"),
        ("dead", 0, "0:0:0"),
        ("dead-again", 0, "0:0:0"),
        ("redriven", 0, "0:0:0"),
        ("redriven-retried", 0, HISTORY),
    ];
    for (delivery, (id, crashes, history)) in deliveries.iter().zip(expected) {
        assert_carries(&delivery.message, &message(id));
        assert_eq!((delivery.crashes, delivery.history.to_string().as_str()), (crashes, history), "{id}");
        source.ack(delivery).await.unwrap();
    }
    assert_eq!(redis.command(&["XLEN", "orders:billing:redriven"]).unwrap().int(), Some(0));
}

async fn check_fields(release: &str) {
    let (old, new) = (released(release), redrive::write(&RedisServer::start().expect("redis-server")).await);
    // Later releases may add fields.
    let assert_keeps = |key: &str, old: &Fields, new: &Fields| {
        let (old, new) = (masked(old), masked(new));
        assert!(old.iter().all(|field| new.contains(field)), "{key}: {old:?} became {new:?}");
    };
    for (key, entries) in &old.streams {
        assert_eq!(new.streams[key].len(), entries.len(), "{key}");
        entries.iter().zip(&new.streams[key]).for_each(|((_, old), (_, new))| assert_keeps(key, old, new));
    }
    for (key, fields) in &old.hashes {
        assert_keeps(key, fields, &new.hashes[key]);
    }
    for (key, entries) in &old.pending {
        assert!(entries.iter().map(|(_, count)| count).eq(new.pending[key].iter().map(|(_, count)| count)), "{key}");
    }
}

#[tokio::test]
async fn a_redrive_of_37d4830_is_finished() {
    check_redrive("37d4830").await;
}

#[tokio::test]
async fn a_redrive_of_0060c40_is_finished() {
    check_redrive("0060c40").await;
}

#[tokio::test]
async fn a_redrive_of_99ffc32_is_finished() {
    check_redrive("99ffc32").await;
}

#[tokio::test]
async fn a_redrive_of_be8586a_is_finished() {
    check_redrive("be8586a").await;
}

#[tokio::test]
async fn a_redrive_of_2922253_is_finished() {
    check_redrive("2922253").await;
}

#[tokio::test]
async fn a_redrive_of_8e63eae_is_finished() {
    check_redrive("8e63eae").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_37d4830_are_still_written() {
    check_fields("37d4830").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_0060c40_are_still_written() {
    check_fields("0060c40").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_99ffc32_are_still_written() {
    check_fields("99ffc32").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_be8586a_are_still_written() {
    check_fields("be8586a").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_2922253_are_still_written() {
    check_fields("2922253").await;
}

#[tokio::test]
async fn redrive_keys_and_fields_of_8e63eae_are_still_written() {
    check_fields("8e63eae").await;
}

#[tokio::test]
async fn dead_letters_of_0060c40_are_selected_by_reason_and_by_the_time_in_their_id() {
    let (redis, mut group) = (RedisServer::start().expect("redis-server"), released("0060c40"));
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    for ((id, _), hours) in group.streams.get_mut("orders:billing:dead").unwrap().iter_mut().zip([13, 11]) {
        *id = format!("{}-0", now - hours * 3_600_000);
    }
    load(&redis, &group).await;
    let report = redrive::source(&redis).await.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!((report.selected, report.too_old), ([("unparsable", 1)].into(), [("unparsable", 1)].into()));
}

#[tokio::test]
async fn a_deleted_group_of_0060c40_is_created_again_only_if_its_entries_are_gone() {
    let redis = RedisServer::start().expect("redis-server");
    load(&redis, &released("0060c40")).await;
    let join = async || RedisStreams::new(connect(&redis).await, "orders", "billing").await.map(drop);
    assert_eq!(redis.command(&["XGROUP", "DESTROY", "orders", "billing"]).unwrap().int(), Some(1));
    join().await.expect_err("a new group would repeat the stream");

    redis.command(&["DEL", "orders"]).unwrap();
    redis.command(&["XADD", "orders", "99999999999999-0", "body", "later"]).unwrap();
    join().await.unwrap();
}

#[tokio::test]
async fn first_failures_of_99ffc32_select_dead_letters_and_outlast_a_redrive() {
    const DEAD: &str = "orders:billing:dead";
    const FIRST_FAILURE: &str = "idem-first-failure";
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let hours_ago = |hours: u128| (now - hours * 3_600_000).to_string();
    let mut group = released("99ffc32");
    for (index, (id, fields)) in group.streams.get_mut(DEAD).unwrap().iter_mut().enumerate() {
        *id = format!("{}-{index}", hours_ago(1));
        let (_, time) = fields.iter_mut().find(|(name, _)| name == FIRST_FAILURE).unwrap();
        *time = hours_ago([11, 13][index]);
    }
    let redis = RedisServer::start().expect("redis-server");
    load(&redis, &group).await;

    let source = redrive::source(&redis).await;
    for _ in 0..3 {
        source.ack(&next(&source).await).await.unwrap();
    }
    let report = source.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!(report.selected, [("unparsable", 1)].into());
    assert_eq!(report.too_old, [("unparsable", 1)].into());

    let delivery = next(&source).await;
    assert_eq!(delivery.message.header(FIRST_FAILURE), None);
    source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
    let letters: Vec<(String, Fields)> =
        redis::cmd("XRANGE").arg((DEAD, "-", "+")).query_async(&mut connect(&redis).await).await.unwrap();
    let (_, newest) = letters.last().unwrap();
    assert!(newest.contains(&(FIRST_FAILURE.to_owned(), hours_ago(11))), "{newest:?}");
}
