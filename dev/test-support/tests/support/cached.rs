use std::fs;

use test_support::reuse_or_remove;

#[test]
fn a_directory_is_reused_only_while_it_has_its_marker() {
    let target = tempfile::tempdir().unwrap();
    let tool = target.path().join("tool");
    assert!(!reuse_or_remove(&tool, "bin/tool").unwrap());

    fs::create_dir_all(tool.join("bin")).unwrap();
    fs::write(tool.join("bin/tool"), "").unwrap();
    assert!(reuse_or_remove(&tool, "bin/tool").unwrap());

    fs::remove_file(tool.join("bin/tool")).unwrap();
    assert!(!reuse_or_remove(&tool, "bin/tool").unwrap());
    assert!(!tool.exists());
}
