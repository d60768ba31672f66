//! The prelude of common imports: `use rondel_core::prelude::*;`.

pub use crate::{
    Cluster, entity,
    entity::{EntityError, Turn},
    env::Env,
    merge::{Counter, Greatest, Id, Items, Latest, Mergeable},
    message,
    node::{Founding, MemberEvent, NodeConfig, Origin},
    request::{Need, RequestError, Service, Table},
    table, vnode,
    vnode::{
        BoxError, Ctx, Index, Layouts, Refusal,
        Storage::{self, Durable, Memory},
    },
    wire,
};
