//! Builds an object for JSON and YAML output. Unlike `serde_json::json!`, it keeps the order of its keys.

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

/// Keys and values, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Object(Vec<(&'static str, Field)>);

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Field {
    Plain(Value),
    Object(Option<Object>),
    List(Vec<Object>),
}

impl Object {
    /// Sets a plain value; `None` is null.
    pub fn with(self, key: &'static str, value: impl Serialize) -> Self {
        self.set(key, Field::Plain(json!(value)))
    }

    /// Sets a nested object; `None` is null.
    pub fn with_object(self, key: &'static str, object: impl Into<Option<Self>>) -> Self {
        self.set(key, Field::Object(object.into()))
    }

    /// Sets a list of objects.
    pub fn with_list(self, key: &'static str, items: impl IntoIterator<Item = Self>) -> Self {
        self.set(key, Field::List(items.into_iter().collect()))
    }

    /// The list under `key`; empty if there is none.
    pub fn list(&self, key: &str) -> &[Self] {
        match self.0.iter().find(|(known, _)| *known == key) {
            Some((_, Field::List(items))) => items,
            _ => &[],
        }
    }

    fn set(mut self, key: &'static str, field: Field) -> Self {
        match self.0.iter_mut().find(|(known, _)| *known == key) {
            Some((_, old)) => *old = field,
            None => self.0.push((key, field)),
        }
        self
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, field)| (key, field)))
    }
}
