//! Policy routing by packet mark, as `ip rule add fwmark MARK/MARK lookup TABLE`.

use std::io;
use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage::{DelRule, NewRule};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::rtnetlink::family;
use super::{CREATE, Socket};

/// `NLM_F_EXCL`, without which the kernel adds a rule twice.
const EXCLUSIVE: u16 = 0x200;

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
    fn message(&self, of_family: IpAddr) -> RuleMessage {
        let mut message = RuleMessage::default();
        (message.header.family, message.header.action) = (family(of_family), RuleAction::ToTable);
        message.attributes = vec![
            RuleAttribute::Priority(self.priority),
            RuleAttribute::FwMark(self.mark),
            RuleAttribute::FwMask(self.mark),
            RuleAttribute::Table(self.table),
        ];
        message
    }
}

impl Socket {
    /// Adds a rule in the family of an address. Succeeds if it is there already.
    pub fn add_rule(&mut self, rule: &MarkRule, of_family: IpAddr) -> io::Result<()> {
        match self.send(&NewRule(rule.message(of_family)), CREATE | EXCLUSIVE) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            added => added.map(drop),
        }
    }

    /// Deletes a rule in both families. Succeeds if it is absent, or the kernel has no policy routing.
    pub fn delete_rule(&mut self, rule: &MarkRule) -> io::Result<()> {
        [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])].into_iter().try_for_each(|any| {
            match self.delete(&DelRule(rule.message(any)), libc::ENOENT) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EOPNOTSUPP)) => {
                    Ok(())
                }
                deleted => deleted,
            }
        })
    }
}
