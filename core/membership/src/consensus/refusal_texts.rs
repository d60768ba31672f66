//! The texts by which nodes recognise the causes of refused changes. They are wire formats, and must not change.

pub const PROPERTIES_CHANGED: &str = "the properties have been changed by somebody else meanwhile";
pub const PLAN_OUTDATED: &str = "the cluster has changed while the plan was made: plan again";
pub const CATALOG_FULL: &str = "all properties of the cluster together would have";
