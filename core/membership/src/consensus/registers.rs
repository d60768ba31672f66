//! Register settings in the cluster state, and the entry that raises partition versions.
//!
//! Fencing tokens only increase. A token exceeds the key's previous one, the tokens of the partition's collected
//! tombstones, and the cluster's floor plus 2³² times the partition version. A restore raises that floor. If a deleted
//! lock began again at token 1, storage that had seen token 7 would refuse its holder for ever.

use super::{
    change::{FORMAT_OF_REGISTERS, FORMAT_OF_SCALE, refuse},
    entry::Refusal,
    state::{DecidedState, PropertySet},
};
use rondel_proto::{id::Ver, wire};

/// The property set whose existence means that the cluster uses registers.
const SETTINGS: &str = "rondel-registers/settings";
/// The property set with the codes of the register services that may have rows.
const SERVICES: &str = "rondel-registers/services";
/// The highest token floor. It leaves room for the tokens above it in a signed 64-bit integer.
pub const TOKEN_FLOOR_MAX: u64 = 1 << 62;

/// What all registers of a cluster share.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct RegisterSettings {
    /// The replication factors in use: bit `n - 1` for each.
    pub n_vals: u16,
    pub token_floor: u64,
}

/// Enables registers, and adds to their settings and services.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct UseRegisters {
    pub settings: RegisterSettings,
    pub services: Vec<u32>,
}

/// Raises the versions of these partitions without changing their slots, which ends all ballots in flight there.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct RaiseVersions {
    pub partitions: Vec<u16>,
    pub by: u32,
}

impl RegisterSettings {
    pub fn of_n(n: u8) -> Self {
        Self { n_vals: 1_u16.unbounded_shl(u32::from(n).wrapping_sub(1)), token_floor: 0 }
    }

    pub fn has_n(self, n: u8) -> bool {
        self.n_vals & Self::of_n(n).n_vals != 0
    }

    pub fn n_vals(self) -> impl Iterator<Item = u8> {
        (1..=16).filter(move |n| self.has_n(*n))
    }

    /// All tokens that are issued at a partition version are greater than this. So a new owner needs no record of the
    /// tombstones that earlier owners have removed.
    pub fn token_base(self, ver: Ver) -> u64 {
        self.token_floor.saturating_add(u64::from(ver.0) << 32)
    }

    /// A tombstone is collected only if its token is at most this, the base of the next version.
    pub fn token_limit(self, ver: Ver) -> u64 {
        self.token_base(ver).saturating_add(1 << 32)
    }
}

impl DecidedState {
    /// Returns the register settings, or `None` if the cluster has never enabled registers.
    #[doc(hidden)]
    pub fn registers(&self) -> Option<RegisterSettings> {
        let (n_vals, rest) = self.properties(SETTINGS)?.properties.split_first_chunk()?;
        let token_floor = u64::from_le_bytes(*rest.first_chunk()?);
        Some(RegisterSettings { n_vals: u16::from_le_bytes(*n_vals), token_floor })
    }

    /// Returns the codes of the register services that may have rows.
    #[doc(hidden)]
    pub fn register_services(&self) -> Vec<u32> {
        let codes = self.properties(SERVICES).map_or(&[][..], |set| set.properties.as_chunks().0);
        codes.iter().map(|code| u32::from_le_bytes(*code)).collect()
    }

    pub(super) fn use_registers(&mut self, change: &UseRegisters) -> Result<(), Refusal> {
        self.must_know_registers()?;
        let (more, mut services) =
            (change.settings, [self.register_services(), change.services.clone()].concat());
        services.sort_unstable();
        services.dedup();
        let codes = services.iter().flat_map(|code| code.to_le_bytes()).collect();
        self.put_properties(PropertySet { name: SERVICES.to_owned(), ..PropertySet::new(1, codes) });
        let before = self.registers().unwrap_or_default();
        let (n_vals, token_floor) = (before.n_vals | more.n_vals, before.token_floor.max(more.token_floor));
        let bytes = [&n_vals.to_le_bytes()[..], &token_floor.to_le_bytes()].concat();
        self.put_properties(PropertySet { name: SETTINGS.to_owned(), ..PropertySet::new(1, bytes) });
        if token_floor > before.token_floor {
            // This fences the coordinators that do not know the new floor.
            self.raise_all_versions();
        }
        Ok(())
    }

    pub(super) fn raise_versions(&mut self, raise: &RaiseVersions) -> Result<(), Refusal> {
        self.must_know_registers()?;
        if self.format >= FORMAT_OF_SCALE {
            return refuse("the ring may have been split since these partitions were listed: try again");
        }
        for index in &raise.partitions {
            let placement = self.topology.placement.as_mut();
            if let Some(partition) = placement.and_then(|it| it.partitions.get_mut(usize::from(*index))) {
                partition.ver.0 += raise.by;
            }
        }
        Ok(())
    }

    pub(super) fn raise_all_versions(&mut self) {
        for partition in self.topology.placement.iter_mut().flat_map(|placement| &mut placement.partitions) {
            partition.ver.0 += 1;
        }
    }

    fn must_know_registers(&self) -> Result<(), Refusal> {
        match self.format >= FORMAT_OF_REGISTERS {
            true => Ok(()),
            false => refuse("the cluster still writes the format of a release without strong consistency"),
        }
    }
}
