//! The options of a running brick.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

use crate::tree::options::StoreOptions;

/// A brick's options, which change while it runs.
pub(crate) struct Settings {
    current: ArcSwap<StoreOptions>,
}

impl Settings {
    pub(crate) fn new(options: StoreOptions) -> Self {
        Self { current: ArcSwap::from_pointee(options) }
    }

    pub(crate) fn replace(&self, options: StoreOptions) {
        self.current.store(Arc::new(options));
    }

    /// The current options.
    pub(crate) fn get(&self) -> Guard<Arc<StoreOptions>> {
        self.current.load()
    }
}
