//! Creation, search and deletion of containers.

use super::*;
use crate::state::Search;

fn container(path: &str, flags: i32) -> Request {
    Request::CreateContainer(create(path, "", flags))
}

#[test]
fn a_container_is_due_after_its_last_child_is_deleted() {
    let mut asker = Asker::new();
    let search = |asker: &Asker| asker.state.search_containers("", None, 100);
    // The op code makes a container, regardless of the flags.
    for (path, flags) in [("/c", 4), ("/plain", 0), ("/mine", 1)] {
        let Ok(Reply::PathStat { stat, .. }) = asker.result(container(path, flags)) else { panic!("{path}") };
        assert_eq!(stat, asker.stat(path));
        assert_eq!(stat.ephemeral_owner, 0, "clients do not see that it is one");
    }
    // A plain create never makes a container, regardless of the flags.
    asker.write(Request::Create(create("/no", "", 4)));
    asker.write(plain("/no/x"));
    asker.write(delete("/no/x", -1));
    assert_eq!(empty_containers(&asker.state), ["/c", "/mine", "/plain"]);
    assert_eq!(search(&asker), Search::Ended, "none has had a child");
    asker.write(Request::Create(create("/mine/x", "", 1)));
    assert_eq!(empty_containers(&asker.state), ["/c", "/plain"]);
    assert_eq!(asker.state.delete_container("/mine", 0), None, "it has a child");
    asker.state.close_session(SESSION, 0);
    assert_eq!(search(&asker), Search::Found("/mine".to_owned()), "children go with their sessions too");

    let zxid = asker.state.last_zxid();
    let written = asker.state.delete_container("/mine", 7).expect("it is deleted");
    assert_eq!((written.zxid(), written.txn.session), (zxid + 1, 0));
    let changed: Vec<_> = written.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(changed, ["/mine", "/"]);
    assert_eq!((asker.state.stat("/mine"), asker.stat("/").pzxid), (None, zxid + 1));
    assert_eq!(asker.state.delete_container("/no", 0), None, "it is no container");
}

#[test]
fn a_search_is_limited_and_can_continue() {
    let mut asker = Asker::new();
    for path in ["/a", "/b", "/c", "/d"] {
        asker.write(container(path, 4));
    }
    asker.write(plain("/d/x"));
    asker.write(delete("/d/x", -1));
    let search = |behind: &str, since, count| asker.state.search_containers(behind, since, count);
    assert_eq!(search("", None, 2), Search::Behind("/b".to_owned()));
    assert_eq!(search("/b", None, 2), Search::Found("/d".to_owned()));
    assert_eq!(search("/d", None, 2), Search::Ended);
    // The containers were created at 1010, 1020 and 1030 ms.
    assert_eq!(search("", Some(1010), 100), Search::Found("/d".to_owned()));
    assert_eq!(search("", Some(1011), 100), Search::Found("/a".to_owned()));
    assert_eq!(search("/a", Some(1021), 100), Search::Found("/b".to_owned()));
}
