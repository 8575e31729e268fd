//! `FIFREEZE`, `FITHAW`, and the ioctls of a filesystem's label. The `fsfreeze` program will not do: a thaw has to work after the container's files are removed.

mod ioctl;

pub use ioctl::{freeze, rewrite_label, thaw};
