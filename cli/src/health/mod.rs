//! A cluster's state at one instant, with the problems that [`cairn_client::diagnosis`] finds in it.

pub(crate) mod look;
