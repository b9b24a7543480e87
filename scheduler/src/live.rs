//! Objects that are read in order to be updated. An update starts from the server's JSON, because the typed object
//! lacks the fields of later releases and would erase them.

use client::{Client, Error, Key, Object, Raw, Target, WriteOptions};
use serde_json::{Value, json};

/// An object as the API server has just returned it.
pub(crate) struct Live<K> {
    pub(crate) object: K,
    pub(crate) json: Value,
}

impl<K: Object> Live<K> {
    /// Reads an object; `None` if there is none.
    pub(crate) async fn get(client: &Client, key: &Key) -> Result<Option<Self>, Error> {
        match client.get(&target::<K>(key)).await {
            Err(error) if error.is_not_found() => Ok(None),
            response => Self::decode(&response?).map(Some),
        }
    }

    /// Reads an object on whose cached state a decision rests. Its update conflicts if it has changed since that state.
    pub(crate) async fn unchanged_since(client: &Client, cached: &K) -> Result<Self, Error> {
        let mut live = Self::decode(&client.get(&target::<K>(&cached.key())).await?)?;
        live.json["metadata"]["uid"] = json!(cached.metadata().uid);
        live.json["metadata"]["resourceVersion"] = json!(cached.metadata().resource_version);
        Ok(live)
    }

    /// Creates an object.
    pub(crate) async fn create(client: &Client, object: &K) -> Result<Self, Error> {
        let collection = Target::of::<K>().in_namespace(object.namespace());
        let body = api::decode::to_vec(object).into();
        Self::decode(&client.create(&collection, body, &WriteOptions::default()).await?)
    }

    /// Stores the object as `edit` leaves it. Conflicts if it has changed since it was read.
    pub(crate) async fn update(self, client: &Client, edit: impl FnOnce(&mut Value)) -> Result<Self, Error> {
        self.put(client, "", edit).await
    }

    /// Stores the object's status as `edit` leaves it. Conflicts if the object has changed since it was read.
    pub(crate) async fn update_status(
        self,
        client: &Client,
        edit: impl FnOnce(&mut Value),
    ) -> Result<Self, Error> {
        self.put(client, "status", |object| edit(&mut object["status"])).await
    }

    async fn put(
        mut self,
        client: &Client,
        subresource: &str,
        edit: impl FnOnce(&mut Value),
    ) -> Result<Self, Error> {
        edit(&mut self.json);
        let target = target::<K>(&self.object.key()).sub(subresource);
        Self::decode(&client.update(&target, self.json.to_string().into(), &WriteOptions::default()).await?)
    }

    fn decode(json: &Raw) -> Result<Self, Error> {
        Ok(Self { object: client::decode(json)?, json: client::decode(json)? })
    }
}

/// The items of a list field, which is made an empty list if it is absent.
pub(crate) fn items(field: &mut Value) -> &mut Vec<Value> {
    if !field.is_array() {
        *field = json!([]);
    }
    field.as_array_mut().expect("the field is a list")
}

fn target<K: Object>(key: &Key) -> Target {
    Target::of::<K>().in_namespace(&key.namespace).named(&key.name)
}
