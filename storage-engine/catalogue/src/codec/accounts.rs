//! Protobuf encoding of quotas and usage.

use std::sync::Arc;

use prost::Message as _;

use super::wire::account::Record;
use super::{CodecError, decode, wire};
use crate::accounts::{Account, Accounts};

pub(super) fn account_to_wire(account: Account) -> Option<wire::Account> {
    let (name, month, record): (String, u32, Record) = match account {
        Account::Quota(tenant, quota) => (tenant, 0, Record::Quota(Arc::unwrap_or_clone(quota?))),
        Account::Meters(meters) => (String::new(), 0, Record::Meters(Arc::unwrap_or_clone(meters))),
        Account::Month(month, usage) => (String::new(), month, Record::Usage(Arc::unwrap_or_clone(usage?))),
        Account::Backups(repository, backups) => (repository, 0, Record::Backups(Arc::unwrap_or_clone(backups?))),
    };
    Some(wire::Account {
        name,
        month,
        record: Some(record),
    })
}

fn account_from_wire(message: wire::Account) -> Result<Account, CodecError> {
    Ok(match message.record.ok_or(CodecError::Field("record"))? {
        Record::Quota(quota) => Account::Quota(message.name, Some(quota.into())),
        Record::Meters(meters) => Account::Meters(meters.into()),
        Record::Usage(usage) => Account::Month(message.month, Some(usage.into())),
        Record::Backups(backups) => Account::Backups(message.name, Some(backups.into())),
    })
}

pub(super) fn accounts_from_wire(messages: Vec<wire::Account>) -> Result<Accounts, CodecError> {
    let mut accounts = Accounts::default();
    for message in messages {
        accounts.set(account_from_wire(message)?);
    }
    Ok(accounts)
}

/// Encodes a quota or usage record; `None` for a removal.
pub fn encode_account(account: &Account) -> Option<Vec<u8>> {
    Some(account_to_wire(account.clone())?.encode_to_vec())
}

/// Decodes a quota or usage record.
pub fn decode_account(bytes: &[u8]) -> Result<Account, CodecError> {
    account_from_wire(decode("a record of the accounts", bytes)?)
}
