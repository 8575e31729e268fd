//! Disks, peers and configurations that are wrong: each is named in a message, and nothing is lost.
#![forbid(unsafe_code)]

mod copier;
mod damage;
mod discards;
mod disks;
mod enrol;
mod export;
mod full;
mod idle;
mod local_users;
mod neighbours;
mod peers;
mod settings;
mod strangers;
mod unread_log;
