//! The library `cjson`.
//!
//! serde_json does not fit here: strings need not be UTF-8, numbers are read and printed as in Lua, and clients
//! see the error messages.
//!
//! Neither `encoder` nor `decoder` recurses, because a thread's stack is too small for a thousand levels. Both use
//! `settings` and `notation`.

mod decoder;
mod encoder;
mod notation;
mod settings;

use mlua::{IntoLuaMulti, Lua, Result, Table, Value};

use self::settings::Settings;
use super::binding::{Call, define};

/// Returns the global instance. Adds `json` to `helpers`, from which `sandbox.lua` builds `cjson.new`.
pub(super) fn library(lua: &Lua, helpers: &Table) -> Result<Table> {
    let library = Library {
        lua,
        cjson: lua.create_table_from([("_NAME", "cjson"), ("_VERSION", "2.1.0")])?,
        settings: Settings(lua.create_table()?),
        methods: lua.create_table()?,
    };
    library.cjson.raw_set("null", Value::NULL)?;
    library.add("encode", encoder::encode)?;
    library.add("decode", decoder::decode)?;
    for (name, parameters) in settings::FUNCTIONS {
        library.add(name, |call, settings| settings.configure(call, parameters))?;
    }
    helpers.raw_set("json", library.methods)?;
    lua.set_app_data(library.settings);
    lua.set_app_data(encoder::Next(lua.globals().raw_get("next")?));
    Ok(library.cjson)
}

/// Forgets the previous script's settings.
pub(super) fn reset(lua: &Lua) -> Result<()> {
    let settings = lua.app_data_ref::<Settings>().expect("the library exists");
    settings.0.clear()
}

struct Library<'a> {
    lua: &'a Lua,
    cjson: Table,
    settings: Settings,
    /// The functions of `cjson`, with the settings of another instance as an additional first argument.
    methods: Table,
}

impl Library<'_> {
    fn add<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        function: impl Fn(&Call<'_>, &Settings) -> Result<R> + Copy + Send + 'static,
    ) -> Result<()> {
        let settings = self.settings.clone();
        define(self.lua, &self.cjson, name, move |call| {
            function(call, &settings)
        })?;
        define(self.lua, &self.methods, name, move |call| {
            let (table, arguments) = call.lua.unpack_multi(call.arguments.clone())?;
            function(&Call::new(call.lua, name, arguments)?, &Settings(table))
        })
    }
}
