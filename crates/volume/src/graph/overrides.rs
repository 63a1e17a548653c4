//! Layer options with which one client overrides its volume's (`--xlator-option`).

use std::str::FromStr;

use mortar_logic::wildcard::wildcard;
use mortar_wire::volfile::Volfile;

/// `LAYER.KEY=VALUE`: sets an option in every section whose name matches LAYER, which may have wildcards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayerOption {
    layer: String,
    key: String,
    value: String,
}

/// The text does not have the form `LAYER.KEY=VALUE`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not LAYER.KEY=VALUE")]
pub struct BadLayerOption(String);

impl FromStr for LayerOption {
    type Err = BadLayerOption;

    fn from_str(text: &str) -> Result<Self, BadLayerOption> {
        let parts = text.split_once('=').and_then(|(name, value)| Some((name.split_once('.')?, value)));
        match parts {
            Some(((layer, key), value)) if !layer.is_empty() && !key.is_empty() => {
                Ok(Self { layer: layer.to_owned(), key: key.to_owned(), value: value.to_owned() })
            }
            _ => Err(BadLayerOption(text.to_owned())),
        }
    }
}

impl std::fmt::Display for LayerOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}={}", self.layer, self.key, self.value)
    }
}

/// A copy of the volfile with the options applied.
pub(super) fn applied(options: &[LayerOption], volfile: &Volfile) -> Volfile {
    let mut own = volfile.clone();
    for option in options {
        let fits = |name: &str| wildcard(option.layer.as_bytes(), name.as_bytes());
        let mut sections = own.volumes.iter_mut().filter(|section| fits(&section.name)).peekable();
        if sections.peek().is_none() {
            tracing::warn!(%option, "the volume has no layer of this name; the option changes nothing");
        }
        for section in sections {
            section.options.push((option.key.clone(), option.value.clone()));
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use mortar_wire::volfile::VolfileVolume;

    use super::*;

    #[test]
    fn an_option_reaches_every_layer_that_its_pattern_fits() {
        let section = |name: &str| VolfileVolume::new(name, "cluster/replicate").with_option("data-self-heal", "on");
        let volfile = Volfile { volumes: vec![section("v-replicate-0"), section("v-replicate-1"), section("v-dht")] };
        let options = ["*replicate*.data-self-heal=off".parse().unwrap(), "nothing.data-self-heal=x".parse().unwrap()];
        let own = applied(&options, &volfile);
        let values: Vec<_> = own.volumes.iter().map(|section| section.option("data-self-heal").unwrap()).collect();
        assert_eq!(values, ["off", "off", "on"]);
    }

    #[test]
    fn what_names_no_layer_or_value_is_refused() {
        for text in ["", "a", "a.b", "a=b", ".b=c", "a.=c"] {
            assert!(text.parse::<LayerOption>().is_err(), "{text}");
        }
        assert_eq!("a.b.c=d=e".parse::<LayerOption>().unwrap().to_string(), "a.b.c=d=e");
    }
}
