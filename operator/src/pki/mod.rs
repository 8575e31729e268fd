//! The operator as certificate authority (CA): what it issues ([`certificates`]), how engines get theirs ([`pods`], [`host`]), and how one
//! CA replaces another ([`rotation`]).

pub(crate) mod certificates;
pub(crate) mod host;
pub(crate) mod pods;
pub(crate) mod rotation;
pub(crate) mod scrape_token;
#[cfg(test)]
mod tests;
