//! A volfile under construction, and its text.

use std::borrow::Cow;
use std::fmt::Write as _;

use mortar_logic::pool::Volume;
use mortar_logic::pool::options::{self, OptionDefinition, ValueKind};
use mortar_logic::values::{decimal_or_hex, seconds};

/// One `volume … end-volume` block.
#[derive(Debug)]
pub(super) struct Translator {
    name: String,
    kind: &'static str,
    /// In the order they were set; printed newest first, as GlusterFS's dict is walked.
    options: Vec<(String, String)>,
    subvolumes: Vec<String>,
}

impl Translator {
    pub(super) const fn new(name: String, kind: &'static str, subvolumes: Vec<String>) -> Self {
        Self { name, kind, options: Vec::new(), subvolumes }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// A value set again keeps its place.
    pub(super) fn set(&mut self, key: impl Into<String>, value: impl Into<String>) {
        let (key, value) = (key.into(), value.into());
        match self.options.iter_mut().find(|(known, _)| *known == key) {
            Some((_, slot)) => *slot = value,
            None => self.options.push((key, value)),
        }
    }

    pub(super) fn with(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.set(key, value);
        self
    }
}

/// Blocks from the bottom up; the last is the graph's top.
#[derive(Debug, Default)]
pub(super) struct Graph {
    translators: Vec<Translator>,
}

impl Graph {
    pub(super) fn push(&mut self, translator: Translator) {
        self.translators.push(translator);
    }

    /// Puts a translator over the current top.
    pub(super) fn stack(&mut self, name: String, kind: &'static str) -> &mut Translator {
        let below = self.translators.last().map(|top| top.name.clone());
        self.translators.push(Translator::new(name, kind, below.into_iter().collect()));
        self.translators.last_mut().expect("just pushed")
    }

    /// [`Self::stack`] with the usual name, `VOL-` and the type's last part.
    pub(super) fn layer(&mut self, volume: &Volume, kind: &'static str) -> &mut Translator {
        let short = kind.rsplit('/').next().unwrap_or(kind);
        self.stack(format!("{}-{short}", volume.name), kind)
    }

    /// Makes a translator the last subvolume of `parent`, and returns the parent.
    pub(super) fn add_below(&mut self, parent: &str, child: Translator) -> &mut Translator {
        let at = self.translators.iter().position(|known| known.name == parent).expect("the parent is in the graph");
        self.translators[at].subvolumes.push(child.name.clone());
        self.translators.insert(at, child);
        &mut self.translators[at + 1]
    }

    /// Adds a translator over all of type `below`. It is not in the stack, so it gets their events and no requests.
    pub(super) fn add_aside(&mut self, name: String, kind: &'static str, below: &str) {
        let of_type = self.translators.iter().filter(|known| known.kind == below);
        let aside = Translator::new(name, kind, of_type.map(|known| known.name.clone()).collect());
        self.translators.insert(self.translators.len() - 1, aside);
    }

    /// Takes the layer of this type out of the stack, if it is there.
    pub(super) fn leave_out(&mut self, kind: &str) {
        let Some(at) = self.translators.iter().position(|known| known.kind == kind) else { return };
        let layer = self.translators.remove(at);
        self.translators.get_mut(at).expect("io-stats lies above every layer").subvolumes = layer.subvolumes;
    }

    /// Sets an option on every translator of a type.
    pub(super) fn set_all(&mut self, kind: &str, key: &str, value: &str) {
        for translator in self.translators.iter_mut().filter(|translator| translator.kind == kind) {
            translator.set(key, value);
        }
    }

    /// Walks the option table in its order with the value that each option has on this volume, or its table default.
    pub(super) fn each_option(
        &mut self,
        values: &Values<'_>,
        mut apply: impl FnMut(&mut Self, &'static OptionDefinition, &str),
    ) {
        for known in options::all() {
            if let Some(value) = values.get(known.key).or(known.map_default) {
                apply(self, known, &written(known, value));
            }
        }
    }

    /// Options that are written as they are: those not handled apart (`!`).
    pub(super) fn set_plain_options(&mut self, values: &Values<'_>) {
        self.each_option(values, |graph, known, value| {
            if !known.option.starts_with('!') {
                graph.set_all(known.translator, known.option, value);
            }
        });
    }

    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        for (index, translator) in self.translators.iter().enumerate() {
            if index > 0 {
                out.push('\n');
            }
            translator.print(&mut out);
        }
        out
    }
}

impl Translator {
    /// Sets the volume's `ssl.*` options, on a client or a server.
    pub(super) fn set_tls_options(&mut self, volume: &Volume) {
        for name in [
            "own-cert",
            "private-key",
            "ca-list",
            "crl-path",
            "certificate-depth",
            "cipher-list",
            "dh-param",
            "ec-curve",
        ] {
            if let Some(value) = volume.option(&format!("ssl.{name}")) {
                self.set(format!("transport.socket.ssl-{}", name.replace("certificate", "cert")), value);
            }
        }
    }

    fn print(&self, out: &mut String) {
        // Writing to a String cannot fail.
        let _ = writeln!(out, "volume {}\n    type {}", self.name, self.kind);
        for (key, value) in self.options.iter().rev() {
            debug_assert!(!value.contains(char::is_whitespace), "the value of {key} is one word");
            let _ = writeln!(out, "    option {key} {value}");
        }
        if !self.subvolumes.is_empty() {
            let _ = writeln!(out, "    subvolumes {}", self.subvolumes.join(" "));
        }
        out.push_str("end-volume\n");
    }
}

/// A value as every reader of a volfile understands it: plain seconds and decimal numbers.
fn written<'a>(known: &OptionDefinition, value: &'a str) -> Cow<'a, str> {
    let number = match known.kind {
        ValueKind::Time => seconds(value),
        ValueKind::Integer if value.starts_with("0x") => decimal_or_hex(value),
        _ => None,
    };
    number.map_or(Cow::Borrowed(value), |number| Cow::Owned(number.to_string()))
}

/// The option values of a volume: the admin's settings, and otherwise the presets of this kind of volfile.
#[derive(Debug)]
pub(super) struct Values<'a> {
    volume: &'a Volume,
    /// Values that apply unless the admin has set the option.
    presets: Vec<(&'static str, &'static str)>,
}

impl<'a> Values<'a> {
    pub(super) const fn new(volume: &'a Volume) -> Self {
        Self { volume, presets: Vec::new() }
    }

    pub(super) fn preset(mut self, key: &'static str, value: &'static str) -> Self {
        self.presets.push((key, value));
        self
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.volume
            .option(key)
            .or_else(|| self.presets.iter().find(|(preset, _)| *preset == key).map(|(_, value)| *value))
    }

    /// A switch, off when it is neither set nor has a table default.
    pub(super) fn is_on(&self, key: &str) -> bool {
        let value = self.get(key).or_else(|| options::find(key).and_then(|known| known.map_default));
        value.is_some_and(is_true)
    }
}

pub(super) fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "1" | "on" | "yes" | "true" | "enable")
}
