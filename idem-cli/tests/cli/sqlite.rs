//! `--url sqlite:PATH`. The other tests also run on SQLite, through `on_every_store`.

use crate::support::{Shell, connect, leave_unknown};

#[test]
fn the_file_is_never_created_or_adopted() {
    let shell = Shell::new("sqlite:idem.db");
    for command in ["doctor", "ls", "show pay::a", "resolve pay::a --expect absent --completed 1 --retention 1d --yes"]
    {
        shell.prints(1, &format!("idem {command}"), "cannot open SQLite at idem.db: No such file");
    }
    shell.exits(1, "test -e idem.db");
    for (content, expected) in [("", "not an idem store"), ("name,cents\nada,4200\n", "not a SQLite database")] {
        shell.write("idem.db", content);
        shell.prints(1, "idem doctor", expected);
        assert_eq!(shell.read("idem.db"), content);
    }
}

#[tokio::test]
async fn options_are_honored_or_rejected() {
    let shell = Shell::new("sqlite:my store.db");
    let path = shell.exits(0, "pwd").trim_end().to_owned() + "/my store.db";
    leave_unknown(&connect(&format!("sqlite:{path}")), "pay", "a").await;
    for url in [format!("sqlite:{path}"), format!("sqlite://{path}"), "sqlite://my store.db".to_owned()] {
        assert_eq!(shell.json(&format!("idem ls --url '{url}'"))[0]["id"], "pay::a");
    }
    shell.prints(2, "idem ls --prefix app", "only apply to Redis");
    shell.prints(2, r#"idem ls --url "$IDEM_URL?mode=rwc""#, "takes no parameters");
    shell.prints(2, "idem ls --url 'my store.db'", "or sqlite:PATH");
    shell.prints(1, "idem ls --url sqlite::memory:", "expected the path of a file");

    shell.exits(0, "idem doctor --require full_memory,server_crash,host_crash --durability fsynced");
    shell.exits(5, "idem doctor --require failover");
    shell.exits(1, "idem doctor --durability replicated:1");
    let resolve = format!("idem resolve {} --completed 1 --yes", shell.target("pay::a"));
    shell.prints(1, &format!("{resolve} --durability replicated:1"), "durability");
    assert_eq!(shell.show("pay::a")["status"], "unknown");
    shell.exits(0, &format!("{resolve} --durability fsynced"));
}
