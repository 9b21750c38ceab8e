//! The current configuration. An admin request can change it. Readers take a snapshot, and keep it for as long
//! as they need one consistent view.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::Config;

/// The current configuration, shared.
#[derive(Debug)]
pub struct LiveConfig {
    current: RwLock<Arc<Config>>,
    /// Serializes updates, so that none is lost.
    updating: Mutex<()>,
}

impl LiveConfig {
    /// Starts with the configuration from the file.
    pub fn new(config: Config) -> Self {
        Self { current: RwLock::new(Arc::new(config)), updating: Mutex::default() }
    }

    /// The current configuration.
    pub fn get(&self) -> Arc<Config> {
        Arc::clone(&self.current.read())
    }

    /// Replaces the configuration; returns the old and the new one.
    pub fn update<E>(
        &self,
        change: impl FnOnce(&Config) -> Result<Config, E>,
    ) -> Result<(Arc<Config>, Arc<Config>), E> {
        let _updating = self.updating.lock();
        let before = self.get();
        let after = Arc::new(change(&before)?);
        *self.current.write() = Arc::clone(&after);
        Ok((before, after))
    }
}
