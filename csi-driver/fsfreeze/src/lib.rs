//! `FIFREEZE` and `FITHAW`. The `fsfreeze` program will not do: a thaw has to work after the container's files are removed.

mod ioctl;

pub use ioctl::{freeze, thaw};
