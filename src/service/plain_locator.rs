//! `PlainLocator`: the service of the `location` command.

use super::handler::{BaseHandler, LocatorHandler, service_chain};
use crate::node::Node;
use crate::node::endpoint::Endpoint;

/// A handler that implements only `locator.Locator`. The `location` command runs it.
#[derive(Clone)]
pub struct PlainLocator {
    /// The node.
    pub node: Node,
}

impl BaseHandler for PlainLocator {
    fn endpoint(&self) -> &Endpoint {
        self.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator"])
    }

    fn debug(&self) {
        self.node.debug();
    }
}

impl LocatorHandler for PlainLocator {
    fn node(&self) -> &Node {
        &self.node
    }
}
