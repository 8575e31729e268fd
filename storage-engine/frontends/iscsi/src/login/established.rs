//! The result of a login, and the negotiation of its operational keys (RFC 7143, section 13).

use crate::limits::{BURST_BYTES_MAX, SEGMENT_BYTES_MAX};
use crate::wire::text::{self, Text};
use crate::wire::{Digests, Writer};

/// All that a session needs from its login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Established {
    /// The initiator's name, in lower case.
    pub initiator: String,
    /// The target's name, in lower case; empty in a discovery session.
    pub target: String,
    /// The initiator's session id, which names its port.
    pub isid: [u8; 6],
    /// The number of the target port on which the initiator logged in.
    pub port: u8,
    /// The negotiated header and data digests.
    pub digests: Digests,
    /// The initiator's `MaxRecvDataSegmentLength`.
    pub(crate) segment_bytes: u32,
    pub(crate) burst_bytes: u32,
    pub(crate) stat_sn: u32,
    pub(crate) cmd_sn: u32,
}

impl Default for Established {
    fn default() -> Self {
        Self {
            initiator: String::new(),
            target: String::new(),
            isid: [0; 6],
            port: 1,
            digests: Digests::default(),
            segment_bytes: 8192,
            burst_bytes: 256 << 10,
            stat_sn: 0,
            cmd_sn: 0,
        }
    }
}

fn length(value: &str) -> Option<u32> {
    text::number(value).filter(|length| (512..1 << 24).contains(length))
}

/// Picks the first supported digest in the initiator's list.
fn digest(offer: &str, is_used: &mut bool) -> Option<String> {
    let chosen: &str = offer.split(',').find(|name| ["None", "CRC32C"].contains(name))?;
    *is_used = chosen == "CRC32C";
    Some(chosen.to_owned())
}

impl Established {
    /// Answers the initiator's operational keys.
    pub(super) fn negotiate(&mut self, offers: &Text, answers: &mut Text) {
        if let Some(offered) = offers.get("MaxBurstLength").and_then(length) {
            self.burst_bytes = offered.min(BURST_BYTES_MAX);
        }
        for (key, offer) in &offers.0 {
            let fixed = |answer: &str| Some(answer.to_owned());
            let answer: Option<String> = match key.as_str() {
                "InitiatorName" | "InitiatorAlias" | "TargetName" | "SessionType" | "AuthMethod" => continue,
                "CHAP_A" | "CHAP_I" | "CHAP_C" | "CHAP_N" | "CHAP_R" => continue,
                "MaxRecvDataSegmentLength" => {
                    self.segment_bytes = length(offer).unwrap_or(self.segment_bytes);
                    continue;
                }
                "HeaderDigest" => digest(offer, &mut self.digests.header),
                "DataDigest" => digest(offer, &mut self.digests.data),
                "MaxBurstLength" => length(offer).map(|_| self.burst_bytes.to_string()),
                "FirstBurstLength" => {
                    length(offer).map(|bytes| bytes.min(SEGMENT_BYTES_MAX).min(self.burst_bytes).to_string())
                }
                "InitialR2T" | "ImmediateData" => fixed(offer).filter(|offer| offer == "Yes" || offer == "No"),
                "DefaultTime2Wait" => text::number(offer)
                    .filter(|seconds| *seconds <= 3600)
                    .map(|seconds| seconds.to_string()),
                "MaxConnections" | "MaxOutstandingR2T" => fixed("1"),
                "iSCSIProtocolLevel" => text::number(offer).map(|level| level.min(1).to_string()),
                "DefaultTime2Retain" | "ErrorRecoveryLevel" => fixed("0"),
                "DataPDUInOrder" | "DataSequenceInOrder" => fixed("Yes"),
                "IFMarker" | "OFMarker" | "RDMAExtensions" => fixed("No"),
                "IFMarkInt" | "OFMarkInt" => None,
                "TaskReporting" => fixed("RFC3720"),
                _ => fixed("NotUnderstood"),
            };
            answers.push(key, answer.as_deref().unwrap_or("Reject"));
        }
    }

    pub(crate) fn writer(&self) -> Writer {
        Writer::new(self.digests, self.stat_sn, self.cmd_sn)
    }

    /// Serializes the login's result, for the engine to which the session is forwarded.
    pub fn encode(&self) -> bytes::Bytes {
        let mut text = Text::default();
        text.push("InitiatorName", &self.initiator);
        text.push("TargetName", &self.target);
        text.push("ISID", text::hex(&self.isid));
        text.push("Port", self.port);
        text.push("HeaderDigest", self.digests.header);
        text.push("DataDigest", self.digests.data);
        text.push("Segment", self.segment_bytes);
        text.push("Burst", self.burst_bytes);
        text.push("StatSN", self.stat_sn);
        text.push("CmdSN", self.cmd_sn);
        text.encode()
    }

    /// The reverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = Text::parse(bytes)?;
        Some(Self {
            initiator: text.get("InitiatorName")?.to_owned(),
            target: text.get("TargetName")?.to_owned(),
            isid: text::binary(text.get("ISID")?)?.try_into().ok()?,
            port: text.get("Port")?.parse().ok()?,
            digests: Digests {
                header: text.get("HeaderDigest")?.parse().ok()?,
                data: text.get("DataDigest")?.parse().ok()?,
            },
            segment_bytes: length(text.get("Segment")?)?,
            burst_bytes: length(text.get("Burst")?)?,
            stat_sn: text.get("StatSN")?.parse().ok()?,
            cmd_sn: text.get("CmdSN")?.parse().ok()?,
        })
    }
}
