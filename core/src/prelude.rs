//! The prelude of common imports: `use rondel_core::prelude::*;`.

#[doc(no_inline)]
pub use crate::{
    Cluster, entity,
    entity::{EntityError, Turn},
    env::Env,
    merge::{Counter, Greatest, Id, Items, Latest, Mergeable},
    message,
    node::{Founding, MemberEvent, NodeConfig, Origin},
    request::{Need, RequestError, Service, Table},
    ring::Partition,
    table, vnode,
    vnode::{
        BoxError, CloseReason, Ctx, ExportPage, Handoff, Index, Later, Layouts, Refusal, StateOrigin,
        Storage::{self, Durable, Memory},
        VnodeDirectory, VnodeEvent,
    },
    wire,
};
