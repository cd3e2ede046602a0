//! `Situation`: everything that decides where a wait for a key must take place, and by which route it gets there.

use super::view::View;
use crate::base::location::Location;

#[derive(PartialEq, Eq)]
pub(crate) struct Situation {
    placement_id: u64,
    read_placement_id: Option<u64>,
    is_settled: bool,
    is_serving: bool,
    cut_links: Vec<Location>,
}

impl Situation {
    pub(in crate::store) fn of(view: &View) -> Situation {
        let routing = view.routing();
        Situation {
            placement_id: routing.current().id(),
            read_placement_id: routing.read_placement().map(|read| read.id()),
            is_settled: routing.is_settled(),
            is_serving: routing.is_serving() && view.is_current(&routing),
            cut_links: view.node.cut_links(),
        }
    }
}
