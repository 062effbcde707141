//! Services that the leader has promised to their holder.

use super::*;

/// Promises service `a` for 2 s, and returns what the leader writes now.
fn promise(desk: &mut Desk) -> String {
    desk.services.get_mut(&service("a")).unwrap().promised_until = Some(desk.now + ms(2000));
    said(&desk.look())
}

/// Returns a leader that has promised `a` to n1 for ten seconds, during which n1 had no report and no `holder`.
fn without_holder() -> Desk {
    let mut desk = Desk::new("n1 n2 n3", "a", "a@n1");
    desk.died("n1");
    for _ in 0..10 {
        desk.now = desk.now + ms(1000);
        assert_eq!(promise(&mut desk), "");
    }
    desk
}

#[test]
fn the_service_stays_with_a_holder_that_returns_last() {
    let mut desk = without_holder();
    desk.taken("a", "n1");
    assert_eq!(said(&desk.after(ms(1500))), "", "the report is still missing");
    desk.cluster.nodes = TestCluster::parse("n1 n2 n3", "a", "").nodes;
    for _ in 0..20 {
        let writes = said(&desk.after(ms(1000)));
        assert!(writes.is_empty() || writes.starts_with("a:n1"), "{writes}");
    }
}

#[test]
fn the_successors_get_their_time_after_the_promise() {
    let mut desk = without_holder();
    assert_eq!(said(&desk.after(ms(2000))), "");
    assert_eq!(said(&desk.after(SETTLE)), "a:n2,n3");
}

#[test]
fn an_operator_can_move_a_promised_service() {
    let mut desk = without_holder();
    assert_eq!(said(&desk.step(Event::Order(1, Order::Move(service("a"), Some(node("n3")))))), "a:n3,n2");
}

#[test]
fn failback_waits_until_the_better_node_could_add_the_addresses() {
    let mut desk = Desk::new("n1 n2", "a+", "a@n2");
    desk.cluster.weigh([150, 100], [-60, -1], "");
    assert_eq!(promise(&mut desk), "");
    assert_eq!(desk.placer.wake(), Some(desk.now + ms(4000)));
    assert_eq!(said(&desk.after(ms(4000))), "a:n1,n2");
}
