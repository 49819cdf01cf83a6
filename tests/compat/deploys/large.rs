//! A result that is compressed to make it fit, beside the previous release and beside builds without compression.

use std::path::Path;
use std::process::Command;

use test_support::RedisServer;

use crate::previous;

fn render(program: &Path, redis: &RedisServer) -> String {
    String::from_utf8(Command::new(program).arg(redis.url()).output().unwrap().stdout).unwrap().trim().to_owned()
}

fn current() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_compat-worker"))
}

#[test]
fn the_previous_release_replays_a_compressed_result() {
    let redis = RedisServer::start().unwrap();
    assert_eq!(
        [current(), previous::worker()].map(|program| render(program, &redis)),
        ["rendered, returned", "returned"]
    );

    redis.accepts(&["FLUSHALL"]).unwrap();
    let outputs = [previous::worker(), current()].map(|program| render(program, &redis));
    assert_eq!(outputs, ["rendered, returned", "result_not_kept"]);
}

#[test]
#[ignore = "builds both releases again"]
fn a_build_without_compression_neither_runs_the_body_nor_changes_the_record() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (name, source) in [("uncompressed-previous", previous::source()), ("uncompressed-current", &root)] {
        let program = previous::build_without_compression(name, source);
        let redis = RedisServer::start().unwrap();
        let record = || redis.command(&["GET", "idem:{large.render::invoice}"]).unwrap();
        assert_eq!(render(current(), &redis), "rendered, returned");
        let stored = record();
        assert_eq!(render(&program, &redis), "corrupt");
        assert!(record() == stored);
        assert_eq!(render(current(), &redis), "returned");

        redis.accepts(&["FLUSHALL"]).unwrap();
        assert_eq!([(); 2].map(|()| render(&program, &redis)), ["rendered, returned", "result_not_kept"]);
    }
}
