//! Random queries and scans, compared with a filter and a sort of all items.

use super::*;
use rondel_core::env::Rng;
use std::{cmp::Ordering, collections::BTreeMap};

#[test]
fn random_ranges_directions_pages_and_segments_match_a_sorted_list() {
    for (is_spread, scope) in [(false, IndexScope::Global), (true, IndexScope::GlobalSpread)] {
        let indexes = vec![
            index("local", IndexScope::Local, &["p"], &["n"]),
            index("tuple", scope, &["q", "p"], &["s", "n"]),
            index("unsorted", scope, &["s"], &[]),
        ];
        let schema = TableSchema { is_spread, indexes, ..TableSchema::new(key_schema(&["p"], &["b"])) };
        simulate(schema, async |it| {
            let rng = &mut Rng::from_seed(is_spread.into());
            let mut items = BTreeMap::new();
            for _ in 0..80 {
                let mut item =
                    Item::from(["p", "b", "q", "s", "n"].map(|name| (name.into(), draw(name, rng))));
                item.retain(|name, _| name == "p" || name == "b" || rng.chance(0.9));
                it.write(WriteAction::Put(item.clone())).await.unwrap();
                items.insert(keys::of_item(0, &it.table.schema().keys, &item), item);
            }
            it.deliver().await;

            for _ in 0..120 {
                check_random_query(&it, items.values().collect(), rng).await;
            }
        });
    }
}

#[test]
fn page_ends_at_a_mebibyte() {
    simulate(TableSchema::new(streamed().keys), async |it| {
        for id in 0..4 {
            let mut item = key(id);
            item.insert("padding".into(), AttributeValue::Binary(vec![1; 400_000]));
            it.write(WriteAction::Put(item)).await.unwrap();
        }
        assert_eq!(it.store.query(&it.table, &ItemQuery::scan()).await.unwrap().last_key, Some(key(2)));

        // Once the size of the items is known, a page reads none in vain.
        let mut touched = 0;
        let scan = ItemQuery::scan();
        let page = std::pin::pin!(it.store.query(&it.table, &scan));
        rondel_core::request::measure_rows(page, |bytes| touched += bytes).await.unwrap();
        assert_eq!(touched / 400_000, 3);
    });
}

async fn check_random_query(it: &Fixture, mut expected: Vec<&Item>, rng: &mut Rng) {
    let schema = it.table.schema();
    let index = schema.indexes.get(rng.index(4));
    let keys = index.map_or(&schema.keys, |index| &index.keys);
    let names = Vec::from_iter(keys.attributes().map(|attribute| &attribute.name));
    expected.retain(|item| names.iter().all(|name| item.contains_key(*name)));
    let mut query = ItemQuery {
        index: index.map(|index| index.name.clone()),
        limit: 1 + rng.index(6),
        ..ItemQuery::scan()
    };

    let mut found = Vec::new();
    if rng.chance(0.1) {
        let total = [1, 3, 7][rng.index(3)];
        for number in 0..total {
            query.selection = ItemSelection::Segment { number, total };
            found.extend(read_pages(it, query.clone()).await);
        }
    } else {
        let sample = expected[rng.index(expected.len())];
        let extra = if rng.chance(0.6) { 0 } else { rng.index(keys.sort.len() + 1) };
        let (fixed, free) = names.split_at(keys.partition.len() + extra);
        let range = free.first().and_then(|name| draw_condition(name, rng));
        expected.retain(|item| fixed.iter().all(|name| item[*name] == sample[*name]));
        expected.retain(|item| range.as_ref().is_none_or(|range| holds(range, &item[free[0]])));

        query.selection = ItemSelection::Collection {
            equal: fixed.iter().map(|name| sample[*name].clone()).collect(),
            range,
        };
        query.is_reverse = rng.chance(0.5);
        found = read_pages(it, query.clone()).await;

        let order = |a: &Item, b: &Item| {
            free.iter().map(|name| a[*name].compare(&b[*name]).unwrap()).find(|order| order.is_ne())
        };
        let wrong = if query.is_reverse { Ordering::Less } else { Ordering::Greater };
        assert!(found.is_sorted_by(|a, b| order(a, b) != Some(wrong)), "{query:?}: {found:?}");
    }

    found.sort_by_key(|item| keys::of_item(0, &schema.keys, item));
    assert_eq!(Vec::from_iter(&found), expected, "{query:?}");
}

async fn read_pages(it: &Fixture, mut query: ItemQuery) -> Vec<Item> {
    let mut items = Vec::new();
    loop {
        let page = it.store.query(&it.table, &query).await.unwrap();
        assert!(page.items.len() <= query.limit);
        assert_eq!(page.last_key.is_some(), page.items.len() == query.limit, "{query:?}");
        items.extend(page.items);

        let Some(last) = page.last_key else { return items };
        query.start_after = Some(last);
    }
}

/// Draws values that are often equal or prefixes of each other, from the bytes that an encoding may treat specially.
fn draw(name: &str, rng: &mut Rng) -> AttributeValue {
    match name {
        "b" => AttributeValue::Binary((0..=rng.index(3)).map(|_| [0, 1, 255][rng.index(3)]).collect()),
        "s" => AttributeValue::String((0..=rng.index(2)).map(|_| ['\0', 'é'][rng.index(2)]).collect()),
        "n" => AttributeValue::Number(
            ["-10", "-1.01", "-1", "0", "1e-130", "1", "1.01", "9e125"][rng.index(8)].parse().unwrap(),
        ),
        _ => number(rng.chance(0.5).into()),
    }
}

fn draw_condition(name: &str, rng: &mut Rng) -> Option<SortCondition> {
    let value = draw(name, rng);
    Some(match rng.below(8) {
        0 => SortCondition::Less(value),
        1 => SortCondition::LessOrEqual(value),
        2 => SortCondition::Greater(value),
        3 => SortCondition::GreaterOrEqual(value),
        4 => SortCondition::Between(value, draw(name, rng)),
        5 | 6 if name != "n" => SortCondition::BeginsWith(value),
        _ => return None,
    })
}

fn holds(condition: &SortCondition, value: &AttributeValue) -> bool {
    let order = |bound| value.compare(bound).unwrap();
    match condition {
        SortCondition::Less(bound) => order(bound).is_lt(),
        SortCondition::LessOrEqual(bound) => order(bound).is_le(),
        SortCondition::Greater(bound) => order(bound).is_gt(),
        SortCondition::GreaterOrEqual(bound) => order(bound).is_ge(),
        SortCondition::Between(low, high) => order(low).is_ge() && order(high).is_le(),
        SortCondition::BeginsWith(prefix) => match (value, prefix) {
            (AttributeValue::String(value), AttributeValue::String(prefix)) => value.starts_with(prefix),
            (AttributeValue::Binary(value), AttributeValue::Binary(prefix)) => value.starts_with(prefix),
            _ => false,
        },
    }
}

#[test]
fn a_deletion_is_measured_by_its_old_item_on_the_coordinator_and_on_other_nodes() {
    simulate(TableSchema::new(streamed().keys), async |mut it| {
        let mut item = key(1);
        item.insert("padding".into(), AttributeValue::Binary(vec![1; 50_000]));
        for node in 0..3 {
            it.use_node(node).await;
            it.write(WriteAction::Put(item.clone())).await.unwrap();

            let mut touched = 0;
            rondel_core::request::measure_rows(std::pin::pin!(it.delete(1)), |bytes| touched += bytes).await;
            assert!((50_000..54_000).contains(&touched), "node {node}: {touched}");
        }
    });
}

#[test]
fn only_a_users_own_tables_count_towards_its_limit() {
    simulate(TableSchema::new(streamed().keys), async |it| {
        for name in ["a", "b"] {
            let owner = crate::TableOwner { id: 7, name: "ann".into() };
            it.store
                .create_table(TableDefinition::new(name.into(), owner, it.table.schema().clone()))
                .await
                .unwrap();
        }
        for (user, count, expected) in [(7, 2, true), (7, 3, false), (7, 4, false), (8, 1, false)] {
            assert_eq!(it.store.owns_at_least(user, count).await.unwrap(), expected, "{user}, {count}");
        }
    });
}
