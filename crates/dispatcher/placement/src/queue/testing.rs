//! Consistency checks for tests.

use super::*;

impl Queue {
    /// Asserts that all indices agree.
    pub fn check(&self) {
        let mut order = BTreeSet::new();
        let mut waiting: BTreeMap<&Limit, BTreeMap<Place, LaneId>> = BTreeMap::new();
        let mut ready: BTreeMap<ClassId, BTreeMap<Place, LaneId>> = BTreeMap::new();
        let mut tasks = 0;
        for (id, lane) in &self.lanes {
            tasks += lane.tasks.len();
            assert!(lane.tasks.iter().all(|place| self.tasks[place].1 == *id));
            assert_eq!(self.classes[&lane.class].lanes.get(&lane.keys), Some(id));
            let first = *lane.tasks.first().expect("no lane is empty");
            let listed = match &lane.waits_for {
                Some(limit) => waiting.entry(limit).or_default(),
                None => ready.entry(lane.class).or_default(),
            };
            listed.insert(first, *id);
        }
        assert_eq!(tasks, self.tasks.len());
        assert_eq!(self.classes.values().map(|class| class.lanes.len()).sum::<usize>(), self.lanes.len());
        assert_eq!(self.by_need.len(), self.classes.len());
        let mut parked = BTreeSet::new();
        for (id, class) in &self.classes {
            assert_eq!(self.by_need[&class.need], *id);
            assert_eq!(ready.remove(id).unwrap_or_default(), class.ready);
            match (class.first(), &class.state) {
                (Some(place), ClassState::Due) => _ = order.insert((place, Turn::Class(*id))),
                (Some(place), ClassState::Parked(at)) => _ = parked.insert((at.clone(), place, *id)),
                (None, _) | (_, ClassState::Gathering) => {}
            }
        }
        assert_eq!(self.parked.all().collect::<BTreeSet<_>>(), parked);
        assert_eq!(waiting.len(), self.limits.len());
        for (limit, lanes) in &self.limits {
            assert_eq!(waiting[limit], lanes.lanes);
            order.extend(lanes.turn().map(|place| (place, Turn::Limit(limit.clone()))));
        }
        order.extend(self.nodes.iter().map(|(node, place)| (*place, Turn::Node(node.clone()))));
        assert_eq!(order, self.order);
        self.check_flows();
    }
}
