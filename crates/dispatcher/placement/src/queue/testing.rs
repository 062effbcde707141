//! Consistency checks for tests.

use super::ranked::ByPriority;
use super::*;

impl Queue {
    /// Asserts that all indices agree.
    pub fn check(&self) {
        let mut order = Ranked::default();
        let mut waiting: BTreeMap<&Limit, Ranked<LaneId>> = BTreeMap::new();
        let mut ready: BTreeMap<ClassId, Ranked<LaneId>> = BTreeMap::new();
        let mut tasks = 0;
        for (id, lane) in &self.lanes {
            tasks += lane.tasks.len();
            assert!(lane.tasks.by_priority().all(|(place, ())| self.tasks[&place].1 == *id));
            assert_eq!(self.classes[&lane.class].lanes.get(&lane.keys), Some(id));
            let front = lane.tasks.front().expect("no lane is empty");
            let listed = match &lane.waits_for {
                Some(limit) => waiting.entry(limit).or_default(),
                None => ready.entry(lane.class).or_default(),
            };
            listed.shift(None, Some(front), *id);
        }
        assert_eq!(tasks, self.tasks.len());
        assert_eq!(self.classes.values().map(|class| class.lanes.len()).sum::<usize>(), self.lanes.len());
        assert_eq!(self.by_need.len(), self.classes.len());
        let mut parked = BTreeSet::new();
        let mut tops: BTreeMap<Label, BTreeSet<ByPriority>> = BTreeMap::new();
        for (id, class) in &self.classes {
            assert_eq!(self.by_need[&class.need], *id);
            assert_eq!(ready.remove(id).unwrap_or_default(), class.ready);
            match (class.ready.front(), &class.state) {
                (front, ClassState::Due) => order.shift(None, front, Turn::Class(*id)),
                (Some(front), ClassState::Parked(at)) => {
                    parked.insert((at.clone(), front.first, *id));
                    if at.possible && self.has_several_priorities() {
                        tops.entry(at.label.clone()).or_default().insert(ByPriority(front.top));
                    }
                }
                (None, _) | (_, ClassState::Gathering) => {}
            }
        }
        assert_eq!(self.parked.all().collect::<BTreeSet<_>>(), parked);
        assert_eq!(*self.parked.all_tops(), tops);
        assert_eq!(waiting.len(), self.limits.len());
        for (limit, lanes) in &self.limits {
            assert_eq!(waiting[limit], lanes.lanes);
            order.shift(None, lanes.turn(), Turn::Limit(limit.clone()));
        }
        assert_eq!(self.node_order, self.nodes.iter().map(|(node, place)| (*place, node.clone())).collect());
        assert_eq!(order, self.order);
        self.check_flows();
    }
}
