//! Policy routing by packet mark, as `ip rule add fwmark MARK/MARK lookup TABLE`.

use std::io;
use std::net::IpAddr;

use super::rtnetlink::family;
use super::{CREATE, Message, Socket};

/// `NLM_F_EXCL`, without which the kernel adds a rule twice.
const EXCLUSIVE: u16 = 0x200;
// From `linux/fib_rules.h`, which libc lacks.
const FR_ACT_TO_TBL: u8 = 1;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;

/// Sends the packets that have all bits of `mark` to a routing table.
pub struct MarkRule {
    /// Rules with lower numbers are tried first.
    pub priority: u32,
    /// The mark, which is also its own mask.
    pub mark: u32,
    /// The number of the routing table.
    pub table: u32,
}

impl MarkRule {
    fn message(&self, kind: u16, flags: u16, of_family: IpAddr) -> Message {
        // `struct fib_rule_hdr`, with only its family and action set.
        Message::new(kind, flags, &[family(of_family), 0, 0, 0, 0, 0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0])
            .attribute(FRA_PRIORITY, &self.priority.to_ne_bytes())
            .attribute(FRA_FWMARK, &self.mark.to_ne_bytes())
            .attribute(FRA_FWMASK, &self.mark.to_ne_bytes())
            .attribute(FRA_TABLE, &self.table.to_ne_bytes())
    }
}

impl Socket {
    /// Adds a rule in the family of an address. Succeeds if it is there already.
    pub fn add_rule(&mut self, rule: &MarkRule, of_family: IpAddr) -> io::Result<()> {
        match self.request(&rule.message(libc::RTM_NEWRULE, CREATE | EXCLUSIVE, of_family)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            added => added.map(drop),
        }
    }

    /// Deletes a rule in both families. Succeeds if it is absent, or the kernel has no policy routing.
    pub fn delete_rule(&mut self, rule: &MarkRule) -> io::Result<()> {
        [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])].into_iter().try_for_each(|any| {
            match self.delete(&rule.message(libc::RTM_DELRULE, 0, any), libc::ENOENT) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EOPNOTSUPP)) => {
                    Ok(())
                }
                deleted => deleted,
            }
        })
    }
}
