//! Repeated sends as a feature of the broker.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use disk::{Bug, planted};
use runtime::Runtime;
use store::MessageStore;

use super::repeated_sends::RepeatedSends;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::feature::{Feature, Service};
use crate::log::{OperationError, StoreOrigin};
use crate::parts::BrokerParts;
use crate::request::Forwarder;

/// How often unanswered messages are forgotten whose clients no longer repeat them.
const EXPIRE_PERIOD: Duration = Duration::from_secs(1);

/// Finds the messages that the last leader may not have answered.
#[derive(Debug)]
pub(crate) struct RepeatedSendsFeature {
    pub(crate) sends: Arc<RepeatedSends>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
}

impl Feature for RepeatedSendsFeature {
    fn store_opened(&self, _store: &Arc<MessageStore>, origin: StoreOrigin) -> Result<(), OperationError> {
        // Memory costs a simulation no simulated time.
        let may_lead_later = matches!(origin, StoreOrigin::Group { .. }) && !self.runtime.is_simulated();
        if may_lead_later && self.config.get().broker.merge_repeated_sends {
            self.sends.reserve(self.runtime.now());
        }
        Ok(())
    }

    fn begins_to_lead(&self, store: &MessageStore, answered: u64) {
        if !self.config.get().broker.merge_repeated_sends || planted(Bug::UnansweredForgotten) {
            return;
        }
        if let Err(error) = self.sends.note_since(store, answered, self.runtime.now()) {
            tracing::warn!(%error, "sends that clients repeat now may be stored twice");
        }
    }

    fn start(
        &self,
        _parts: &Arc<BrokerParts>,
        tasks: &Tasks,
        _forwarder: &Arc<Forwarder>,
    ) -> Result<Option<Box<dyn Service>>, BrokerError> {
        let (sends, runtime) = (Arc::clone(&self.sends), self.runtime.clone());
        tasks.every("repeated sends", EXPIRE_PERIOD, move || sends.expire(runtime.now()));
        Ok(None)
    }
}
