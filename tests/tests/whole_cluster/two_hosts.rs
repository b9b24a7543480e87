//! The stages of `lifetime` that one control plane and one worker suffice for, in two sites.

/// `./deploy/test` selects tests by this name.
mod disruptive {
    use anyhow::Result;

    use crate::network::IpFamily;
    use crate::site::Site;
    use crate::{disaster, lifetime, nat, sudo};

    #[test]
    fn a_worker_behind_nat_is_upgraded_and_restored() -> Result<()> {
        Site::boot_in(nat::layout(IpFamily::Ipv4), 1, 1)?.run(&[
            ("a user with sudo follows the suggestions", sudo::follow_suggestions),
            ("without WireGuard, the worker is stopped", nat::reject_join),
            ("a reset removes the user's kubeconfig", sudo::reset),
            ("sudo wants a password", sudo::require_password),
            ("backups are encrypted", disaster::encrypt_backups),
            ("two hosts from file to Ready", lifetime::create),
            ("Redis starts on the data directory", lifetime::start_redis),
            ("logs and exec pass the NAT", nat::reach_kubelet),
            ("one command upgrades all hosts", lifetime::upgrade),
            ("all hosts are lost and restored", disaster::survive),
            ("logs and exec pass the NAT again", nat::reach_kubelet),
        ])
    }
}
