//! Paths of facts: the steps from a key down to a part of its value. A path is a prefix of all paths below it, so a
//! subtree is found and removed as a range.
//!
//! A step is a tag byte and a name prefixed with its length (LEB128). Paths are stored, so the format must not change.

use crate::kinds::{Field, Kind};

/// The tag of an element. A field's tag is the number of its kind.
const ELEMENT: u8 = 0;

/// The steps from a key to something in its value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FactPlace(Vec<u8>);

/// One step of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// To an element of a set, or to a flag's only element.
    Element(&'a [u8]),
    /// To a field of a map.
    Field(Kind, &'a [u8]),
}

impl FactPlace {
    /// The root path of a value of type `kind`.
    pub(crate) fn of(kind: Kind) -> Self {
        Self::default().below(kind.number(), b"")
    }

    /// The path of an element below this one.
    pub(crate) fn element(&self, name: &[u8]) -> Self {
        self.below(ELEMENT, name)
    }

    /// The path of a field below this one.
    pub(crate) fn field(&self, field: &Field) -> Self {
        self.below(field.kind.number(), &field.name)
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    fn below(&self, tag: u8, name: &[u8]) -> Self {
        let mut place = Vec::with_capacity(self.0.len() + 3 + name.len());
        place.extend_from_slice(&self.0);
        place.push(tag);
        let mut length = name.len();
        while length >= 0x80 {
            place.push(0x80 | low_bits(length));
            length >>= 7;
        }
        place.push(low_bits(length));
        place.extend_from_slice(name);
        Self(place)
    }
}

impl AsRef<[u8]> for FactPlace {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn low_bits(length: usize) -> u8 {
    u8::try_from(length & 0x7F).expect("seven bits")
}

impl<'a> Step<'a> {
    /// Parses the first step of `rest`, and returns it with its length in bytes. Returns `None` if it is incomplete.
    pub(crate) fn first(rest: &'a [u8]) -> Option<(Self, usize)> {
        let (&tag, after) = rest.split_first()?;
        let (mut length, mut bytes) = (0_usize, 0);
        loop {
            let byte = *after.get(bytes)?;
            length |= usize::from(byte & 0x7F).checked_shl(7 * u32::try_from(bytes).ok()?)?;
            bytes += 1;
            if byte < 0x80 {
                break;
            }
        }
        let name = after.get(bytes..bytes.checked_add(length)?)?;
        let step =
            if tag == ELEMENT { Self::Element(name) } else { Self::Field(Kind::of_number(tag)?, name) };
        Some((step, 1 + bytes + length))
    }

    /// The last step of a path.
    pub(crate) fn last(mut place: &'a [u8]) -> Option<Self> {
        let mut last = None;
        while let Some((step, bytes)) = Self::first(place) {
            last = Some(step);
            place = &place[bytes..];
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn places_never_change() {
        let tags = FactPlace::of(Kind::Map).field(&Field::new("tags", Kind::Set));
        assert_eq!(tags.element(b"red").as_ref(), b"\x05\x00\x02\x04tags\x00\x03red");
        let long = FactPlace::of(Kind::Set).element(&[b'x'; 300]);
        assert_eq!(long.as_ref()[..5], [2, 0, 0, 0xAC, 2]);
    }

    proptest! {
        #[test]
        fn steps_come_back(name in prop::collection::vec(any::<u8>(), 0..400), kind in 0..Kind::ALL.len()) {
            let field = Field::new(name.clone(), Kind::ALL[kind]);
            let place = FactPlace::of(Kind::Map).field(&field).element(b"x");
            let (first, bytes) = Step::first(place.as_ref()).unwrap();
            prop_assert_eq!(first, Step::Field(Kind::Map, b""));
            let (second, more) = Step::first(&place.as_ref()[bytes..]).unwrap();
            prop_assert_eq!(second, Step::Field(field.kind, &name));
            prop_assert_eq!(Step::last(place.as_ref()), Some(Step::Element(b"x")));
            prop_assert_eq!(Step::last(&place.as_ref()[..bytes + more]), Some(second));
        }

        #[test]
        fn garbage_is_no_step(bytes: Vec<u8>) {
            if let Some((_, length)) = Step::first(&bytes) {
                prop_assert!(length <= bytes.len());
            }
        }
    }
}
