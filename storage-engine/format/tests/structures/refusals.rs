//! Random values of what a leader refuses requests with, and of what it judges connections by.

use cairn_api::block::BlockError;
use cairn_api::ids::{Epoch, LogIndex};
use cairn_format::standing::{Account, Opened, Standing};
use proptest::option;
use proptest::prelude::*;

pub(crate) fn block_error() -> impl Strategy<Value = BlockError> {
    prop_oneof![
        any::<(u64, u64, u64)>().prop_map(|(offset, length, size_bytes)| BlockError::OutOfRange {
            offset,
            length,
            size_bytes
        }),
        Just(BlockError::Invalid("the volume's leader found the request malformed")),
        Just(BlockError::NoSpace),
        any::<u64>().prop_map(|current| BlockError::Fenced { current }),
        "[a-zß-ü]{0,100}".prop_map(|holder| BlockError::Busy { holder }),
        Just(BlockError::ReadOnly),
        "[a-zß-ü]{0,100}".prop_map(BlockError::Io),
        Just(BlockError::ShuttingDown),
        Just(BlockError::Superseded),
    ]
}

pub(crate) fn standing() -> impl Strategy<Value = Standing> {
    any::<[u64; 3]>().prop_map(|[deleted, unnamed, rewritten]| Standing {
        deleted_at: LogIndex(deleted),
        snapshot_unnamed_at: LogIndex(unnamed),
        rewritten_at: Epoch(rewritten),
    })
}

pub(crate) fn recorded() -> impl Strategy<Value = Option<Standing>> {
    option::weighted(0.3, standing())
}

pub(crate) fn opened() -> impl Strategy<Value = Option<Opened>> {
    option::of(any::<[u64; 2]>().prop_map(|[revision, epoch]| Opened {
        revision: LogIndex(revision),
        epoch: Epoch(epoch),
    }))
}

pub(crate) fn account() -> impl Strategy<Value = Box<Account>> {
    (recorded(), any::<(u64, u64, bool, bool)>()).prop_map(
        |(standing, (epoch, size_blocks, is_rewriting, has_snapshot))| {
            Box::new(Account {
                standing,
                epoch: Epoch(epoch),
                size_blocks,
                is_rewriting,
                has_snapshot,
            })
        },
    )
}
