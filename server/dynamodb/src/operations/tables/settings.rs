//! Billing mode, throughput and table class. Nothing enforces them, but tools such as Terraform must read back what they set.

use crate::{error::ApiError, reader::Fields};
use rondel_dynamodb::TableDefinition;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const PROVISIONED: [&str; 2] = ["ReadCapacityUnits", "WriteCapacityUnits"];
const ON_DEMAND: [&str; 2] = ["MaxReadRequestUnits", "MaxWriteRequestUnits"];
const WARM: [&str; 2] = ["ReadUnitsPerSecond", "WriteUnitsPerSecond"];
/// The structures of requests and descriptions that hold a throughput, and their members.
const STRUCTURES: [(&str, [&str; 2]); 3] =
    [("ProvisionedThroughput", PROVISIONED), ("OnDemandThroughput", ON_DEMAND), ("WarmThroughput", WARM)];
/// Removes a maximum of `OnDemandThroughput`.
const UNLIMITED: i64 = -1;

/// The content of [`TableDefinition::settings`].
#[derive(Default)]
pub(super) struct TableSettings {
    pub(super) throughput: Throughput,
    pub(super) class: Option<String>,
    /// Has an entry for each global index.
    pub(super) indexes: BTreeMap<String, Throughput>,
}

/// The settings in a request.
pub(super) struct SettingsChange {
    /// Whether `BillingMode` is `PROVISIONED`.
    pub(super) is_provisioned: Option<bool>,
    pub(super) throughput: Throughput,
    class: Option<&'static str>,
}

/// The units of a table or a global index, by the names of the members of [`STRUCTURES`].
#[derive(Clone, Default)]
pub(super) struct Throughput(Map<String, Value>);

impl TableSettings {
    pub(super) fn of(definition: &TableDefinition) -> Self {
        let stored: Value = serde_json::from_str(&definition.settings).unwrap_or_default();
        let throughput = |units: &Value| Throughput(units.as_object().cloned().unwrap_or_default());
        let indexes = definition.schema.indexes.iter().filter(|index| index.is_global());
        Self {
            throughput: throughput(&stored["throughput"]),
            class: stored["class"].as_str().map(String::from),
            indexes: indexes
                .map(|index| (index.name.clone(), throughput(&stored["indexes"][&index.name])))
                .collect(),
        }
    }

    /// Applies a change, and drops the units of the other billing mode.
    pub(super) fn apply(&mut self, change: &SettingsChange) -> Result<(), ApiError> {
        let is_provisioned = change.is_provisioned.unwrap_or(self.throughput.is_provisioned());
        let obsolete = if is_provisioned { ON_DEMAND } else { PROVISIONED };
        for throughput in self.indexes.values_mut().chain([&mut self.throughput]) {
            throughput.0.retain(|name, _| !obsolete.contains(&name.as_str()));
        }

        self.class = change.class.map(String::from).or(self.class.take());
        self.throughput.merge(&change.throughput);
        self.throughput.check(is_provisioned).map_err(ApiError::invalid_parameter)
    }

    /// Returns the text to store, unless an index does not fit the billing mode.
    pub(super) fn encode(self) -> Result<String, ApiError> {
        let mut indexes = Map::new();
        for (name, throughput) in self.indexes {
            let checked = throughput.check(self.throughput.is_provisioned());
            checked.map_err(|why| ApiError::invalid_parameter(format!("{why}, for index: {name}")))?;
            indexes.insert(name, throughput.0.into());
        }
        Ok(json!({ "throughput": self.throughput.0, "class": self.class, "indexes": indexes }).to_string())
    }
}

impl SettingsChange {
    pub(super) fn read(fields: &mut Fields<'_>) -> Self {
        let encryption = fields.optional("SSESpecification");
        if encryption.is_some_and(|field| field.object(|fields| fields.boolean("Enabled")) == Some(true)) {
            fields.refuse(ApiError::validation(
                "SSESpecification is not supported: tables can't be encrypted with KMS keys",
            ));
        }

        Self {
            is_provisioned: fields
                .one_of("BillingMode", &["PROVISIONED", "PAY_PER_REQUEST"])
                .map(|mode| mode == "PROVISIONED"),
            throughput: Throughput::read(fields),
            class: fields.one_of("TableClass", &["STANDARD", "STANDARD_INFREQUENT_ACCESS"]),
        }
    }
}

impl Throughput {
    pub(super) fn read(fields: &mut Fields<'_>) -> Self {
        let mut units = Map::new();
        for (structure, members) in STRUCTURES {
            let Some(structure) = fields.optional(structure) else { continue };
            let minimum = if members == ON_DEMAND { UNLIMITED } else { 1 };
            structure.object(|fields| {
                for name in members {
                    if members == PROVISIONED || fields.has(name) {
                        units.insert(
                            name.into(),
                            fields.required(name).integer::<i64>(minimum..=i64::MAX).into(),
                        );
                    }
                }
            });
        }
        Self(units)
    }

    pub(super) fn is_provisioned(&self) -> bool {
        self.0.contains_key(PROVISIONED[0])
    }

    pub(super) fn merge(&mut self, change: &Self) {
        self.0.extend(change.0.clone());
    }

    /// Adds the throughput to the description of a table or a global index.
    pub(super) fn describe(&self, description: &mut Value) {
        description["ProvisionedThroughput"] =
            json!({ "NumberOfDecreasesToday": 0, "ReadCapacityUnits": 0, "WriteCapacityUnits": 0 });
        // Terraform waits for this status. The units are those of a new on-demand table at Amazon.
        description["WarmThroughput"] =
            json!({ "Status": "ACTIVE", "ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4_000 });

        for (structure, members) in STRUCTURES {
            for (name, units) in members.into_iter().filter_map(|name| self.0.get_key_value(name)) {
                description[structure][name] = units.clone();
            }
        }
    }

    fn check(&self, is_provisioned: bool) -> Result<(), &'static str> {
        let has_maximum =
            ON_DEMAND.iter().any(|name| self.0.get(*name).is_some_and(|units| *units != UNLIMITED));
        match (is_provisioned, self.is_provisioned()) {
            (true, false) => Err(
                "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED",
            ),
            (false, true) => Err(
                "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is PAY_PER_REQUEST",
            ),
            (true, true) if has_maximum => {
                Err("OnDemandThroughput cannot be specified when BillingMode is PROVISIONED")
            }
            _ => Ok(()),
        }
    }
}
