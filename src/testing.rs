//! The internals that the tests in `tests/` use. They are public only with the feature `testing`.

pub use crate::base::parallel::parallel_map;
pub use crate::redis::wire::request::{Parser, ProtocolError};
pub use crate::service::plain_locator::PlainLocator;

pub fn tls_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    crate::rpc::tls::provider()
}

pub mod bulk {
    use std::io::Read;

    use crate::base::error::Error;
    use crate::client::RingClient;
    use crate::client::bulk::dump::{DumpFormat::Tsv, Source, dump_as};
    use crate::client::bulk::format::ReadOptions;
    use crate::client::bulk::load::{Stopped, Writes, store};
    use crate::client::bulk::pairs::Pairs;
    use crate::client::bulk::progress::Progress;
    pub use crate::client::bulk::tsv;
    use crate::client::snapshot::{LegacyKeys, restarting};

    /// Does what `storedump --no-end --prefix PREFIX` does.
    pub fn dump(client: &RingClient, prefix: &[u8]) -> Result<Vec<u8>, Error> {
        restarting(|| {
            let (source, mut dump) = (Source::Store(client, LegacyKeys::Needed), Vec::new());
            dump_as(Tsv, false, prefix, source, &mut dump, &Progress::of(None))?;
            Ok(dump)
        })
    }

    /// Does what `storeload` does with a pipe whose first line shows that it is a dump.
    pub fn load(client: &RingClient, input: impl Read) -> Result<(), Stopped> {
        let pairs = Pairs::open(input, &ReadOptions::default(), 1).expect("the input is a dump");
        let mut writes = Writes::new(pairs, false);
        store(client, &mut writes, &Progress::of(None))?;
        writes.warn();
        Ok(())
    }
}

pub mod work {
    pub use crate::client::work::*;
}

pub mod consensus {
    pub use crate::store::consensus::configuration::*;
    pub use crate::store::consensus::core::Core;
    pub use crate::store::consensus::leases::LEASE_MS;
    pub use crate::store::consensus::paxos::PaxosState;
    pub use crate::store::consensus::report::Report;
    pub use crate::store::consensus::state::{LeaseStatus, LocalView, Promises};
}

pub mod durable {
    pub use crate::store::durable::*;
}

pub mod membership {
    pub use crate::membership::action::*;
    pub use crate::membership::config::*;
    pub use crate::membership::core::{Membership, Now};
    pub use crate::membership::gossip::*;
    pub use crate::membership::table::*;
    pub use crate::membership::tags::MAX_TAGS;
}

pub mod protocol {
    pub use crate::protocol::stripes::stripe_of;
    pub use crate::protocol::versions::{next_version, written_at};
    pub use crate::protocol::wire::from_read_result;
}

pub mod rpc {
    pub use crate::rpc::dispatch::{FastPath, Methods};
    pub use crate::rpc::pool::Pool;
    pub use crate::rpc::server::{Server, ServerHandle};

    /// Serves calls without any rules for access, until the server is stopped.
    pub fn run_server(
        server: Server,
        processor: impl thrift::server::TProcessor + Send + Sync + 'static,
        methods: Methods,
    ) {
        server.run(processor, methods, Default::default());
    }
}

pub mod status {
    pub use crate::status::key::KeyStatus;
    pub use crate::status::network::{Agreement, NetworkStatus};
}

pub mod store {
    pub use crate::store::dedup::transfer::from_recent_write;
    pub use crate::store::peer_wire::from_page;
    pub use crate::store::rebalance::{
        MemberSnapshot, PlacementHistory, Rebalance, RebalanceStatus,
    };
    pub use crate::store::table::Table;
}

pub mod sys {
    pub use crate::sys::{Instant, Shares, simulated, unix_time};
}
