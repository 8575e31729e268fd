//! Shared filesystems with the kernel's NFS client, in a virtual machine. Engines and file servers run here, in networks of their own.

mod absence;
mod failover;
#[path = "../csi/kubelet.rs"]
mod kubelet;
mod lifecycle;
#[path = "../../../csi-driver/src/protocol/mod.rs"]
mod protocol;
mod site;
mod writer;
