//! Storage of znodes in pages that images share until a znode in them changes.

use std::sync::Arc;

use super::node::Node;

/// Number of znodes in a page. The first change to a page that is shared with an image copies the whole page.
const PAGE: usize = 64;

/// Index of a znode in the [`Slab`]. Must not be stored or sent, because equal trees can use different indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(pub(super) u32);

impl Slot {
    const fn split(self) -> (usize, usize) {
        (self.0 as usize / PAGE, self.0 as usize % PAGE)
    }
}

type Page = [Option<Node>; PAGE];

/// Storage of all znodes. Cloning it copies one pointer per page.
#[derive(Clone, Debug, Default)]
pub(super) struct Slab {
    pages: Vec<Arc<Page>>,
    /// Free slots, which are reused before new ones are added.
    free: Vec<Slot>,
    /// Number of slots that exist, including the free slots.
    used: u32,
}

impl Slab {
    /// Returns the number of znodes.
    pub(super) const fn len(&self) -> usize {
        self.used as usize - self.free.len()
    }

    /// Returns the znode in a slot.
    ///
    /// # Panics
    /// If the slot is free. Slots that the tree refers to are never free.
    pub(super) fn get(&self, slot: Slot) -> &Node {
        let (page, index) = slot.split();
        self.pages[page][index].as_ref().expect("a slot of the tree is in use")
    }

    /// Returns the znode in a slot for changing.
    ///
    /// # Panics
    /// If the slot is free.
    pub(super) fn get_mut(&mut self, slot: Slot) -> &mut Node {
        self.cell(slot).as_mut().expect("a slot of the tree is in use")
    }

    pub(super) fn insert(&mut self, node: Node) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            let slot = Slot(self.used);
            self.used = self.used.checked_add(1).expect("memory ends before four billion znodes");
            if slot.split().0 == self.pages.len() {
                self.pages.push(Arc::new([const { None }; PAGE]));
            }
            slot
        });
        *self.cell(slot) = Some(node);
        slot
    }

    /// Removes a znode and frees its slot.
    ///
    /// # Panics
    /// If the slot is free.
    pub(super) fn remove(&mut self, slot: Slot) -> Node {
        let node = self.cell(slot).take().expect("a slot of the tree is in use");
        self.free.push(slot);
        node
    }

    fn cell(&mut self, slot: Slot) -> &mut Option<Node> {
        let (page, index) = slot.split();
        &mut Arc::make_mut(&mut self.pages[page])[index]
    }
}
