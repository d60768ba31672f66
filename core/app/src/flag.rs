//! A program's own flags, which are read from the same sources as those of its node.

use std::{
    fmt::Display,
    str::FromStr,
    sync::{Arc, OnceLock},
};

/// A flag of the program, and a handle to its value. Declare it with [`App::flag`](crate::App::flag). Cheap to clone.
///
/// ```no_run
/// use rondel_app::{Flag, prelude::*};
///
/// let cups = Flag::new("cups", 2_u32, "Cups per pot");
/// app().flag(&cups).run(async |_node| Ok(println!("{} cups", cups.get())));
/// ```
#[derive(Debug, Clone)]
pub struct Flag<T> {
    name: &'static str,
    help: &'static str,
    default: T,
    is_switch: bool,
    value: Arc<OnceLock<T>>,
}

impl<T: Clone> Flag<T> {
    /// Creates the flag `--name VALUE`. It is also the variable `PROGRAM_NAME`, and the key `name` of the `--config` file.
    pub fn new(name: &'static str, default: T, help: &'static str) -> Self {
        Self { name, help, default, is_switch: false, value: Arc::default() }
    }

    /// Returns the value, in the closures of [`App::with`](crate::App::with) and [`App::run`](crate::App::run) or later.
    ///
    /// # Panics
    /// If the flag was not declared, or the program has not read its settings yet.
    #[must_use]
    pub fn get(&self) -> T {
        let Some(value) = self.value.get() else {
            panic!(
                "--{} has no value yet: declare it with `App::flag`, and read it in `with` or `run`",
                self.name
            )
        };
        value.clone()
    }
}

impl Flag<bool> {
    /// Creates the flag `--name`, which needs no value and is off by default.
    #[must_use]
    pub fn switch(name: &'static str, help: &'static str) -> Self {
        Self { is_switch: true, ..Self::new(name, false, help) }
    }
}

/// A [`Flag`] of any type.
pub(crate) trait AnyFlag {
    fn name(&self) -> &'static str;
    fn is_switch(&self) -> bool;
    fn help(&self) -> String;
    /// Parses and stores the value. `None` selects the default.
    fn set(&self, text: Option<&str>) -> Result<(), String>;
}

impl<T: FromStr<Err: Display> + Display + Clone> AnyFlag for Flag<T> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_switch(&self) -> bool {
        self.is_switch
    }

    fn help(&self) -> String {
        format!("{} [default: {}]", self.help, self.default)
    }

    fn set(&self, text: Option<&str>) -> Result<(), String> {
        let text = text.map(|text| match text.to_ascii_lowercase().as_str() {
            "1" | "true" | "yes" | "on" if self.is_switch => "true",
            "0" | "false" | "no" | "off" if self.is_switch => "false",
            _ => text,
        });

        let value = text.map(T::from_str).transpose().map_err(|error| error.to_string())?;
        self.value.get_or_init(|| value.unwrap_or_else(|| self.default.clone()));
        Ok(())
    }
}
