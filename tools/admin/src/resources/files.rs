//! Reads the files of `applyResources`, with the passwords that they name.
//!
//! Always true: an error names its file and line, and quotes no password.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context, anyhow, bail, ensure};
use encoding_rs::UTF_8;
use protocol::Secret;
use serde::Deserialize;

use crate::change::named::Named;
use crate::change::{GroupFields, Kind, TopicFields, UserFields};

/// The resources of one kind by name; `None` if no file has their section.
pub(super) type Section<F> = Option<BTreeMap<String, F>>;

/// What all files say together.
#[derive(Debug, Default)]
pub(super) struct Resources {
    pub topics: Section<TopicFields>,
    pub groups: Section<GroupFields>,
    pub users: Section<UserFields>,
    pub places: Places,
}

/// The file that lists each resource, by [`Kind::what`].
#[derive(Debug, Default)]
pub(super) struct Places(HashMap<String, (Rc<Path>, Kind)>);

/// One YAML document.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "the sections topics, groups or users")]
struct Document {
    topics: Option<Named<TopicFields>>,
    groups: Option<Named<GroupFields>>,
    users: Option<Named<UserFields>>,
}

impl Resources {
    /// Reads these files, and the YAML files in and below these directories.
    pub fn read<'a>(paths: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Self> {
        let mut all = Self::default();
        for path in paths {
            let files = files_at(Path::new(path)).with_context(|| format!("reading {path}"))?;
            ensure!(!files.is_empty(), "the directory {path} has no file whose name ends with .yaml or .yml");
            files.into_iter().try_for_each(|file| all.add_file(&file.into()))?;
        }
        ensure!(!all.places.0.is_empty(), "the files list no topic, consumer group or user");
        Ok(all)
    }

    fn add_file(&mut self, file: &Rc<Path>) -> anyhow::Result<()> {
        for document in serde_norway::Deserializer::from_str(&text_of(file)?) {
            let document = Option::<Document>::deserialize(document)
                .map_err(|error| anyhow!("{}: {}", file.display(), without_password(&error.to_string())))?;
            let Some(Document { topics, groups, mut users }) = document else { continue };
            for (name, fields) in users.iter_mut().flat_map(|users| &mut users.0) {
                read_password(fields, file)
                    .with_context(|| format!("{}: user {name}", place(file, Kind::User, name)))?;
            }
            self.places.add(&mut self.topics, Kind::Topic, file, topics)?;
            self.places.add(&mut self.groups, Kind::Group, file, groups)?;
            self.places.add(&mut self.users, Kind::User, file, users)?;
        }
        Ok(())
    }
}

impl Places {
    /// The file and line of a resource.
    pub fn of(&self, what: &str) -> Option<String> {
        let (file, kind) = self.0.get(what)?;
        Some(place(file, *kind, what.strip_prefix(&kind.what(""))?))
    }

    fn add<F>(
        &mut self,
        section: &mut Section<F>,
        kind: Kind,
        file: &Rc<Path>,
        entries: Option<Named<F>>,
    ) -> anyhow::Result<()> {
        let Some(Named(entries)) = entries else { return Ok(()) };
        for name in entries.keys() {
            if let Some((first, _)) = self.0.insert(kind.what(name), (file.clone(), kind)) {
                bail!(
                    "{}: {} is also in {}: keep one of the two",
                    place(&first, kind, name),
                    kind.what(name),
                    file.display()
                );
            }
        }
        section.get_or_insert_default().extend(entries);
        Ok(())
    }
}

/// The parser quotes a key or a value that it does not expect. Outside `topics` and `groups`, that may be a password.
fn without_password(error: &str) -> String {
    let is_harmless = error.starts_with("topics") || error.starts_with("groups");
    let quote = ["invalid type", "unknown field"]
        .iter()
        .filter_map(|words| Some(error.find(words)? + words.len()))
        .min();
    match quote.zip(error.rfind(", expected ")) {
        Some((start, end)) if !is_harmless => format!("{}{}", &error[..start], &error[end..]),
        _ => error.to_owned(),
    }
}

/// Where a resource begins, for an error that is found after parsing. The parser keeps no lines, so this searches the text: it is
/// the least indented line of the section that begins with the name.
fn place(file: &Path, kind: Kind, name: &str) -> String {
    let section = match kind {
        Kind::Topic => "topics",
        Kind::Group => "groups",
        Kind::User => "users",
    };
    let (text, mut is_inside) = (text_of(file).unwrap_or_default(), false);
    let found = text.lines().zip(1..).filter_map(|(line, number)| {
        let key = line.split_once(':')?.0;
        if key.starts_with(char::is_alphabetic) {
            is_inside = key == section;
        }
        (is_inside && key.trim().trim_matches(['"', '\'']) == name)
            .then(|| (key.len() - key.trim_start().len(), number))
    });
    match found.min() {
        Some((_, line)) => format!("{}, line {line}", file.display()),
        None => file.display().to_string(),
    }
}

/// A `passwordFile` is relative to the file that names it.
fn read_password(fields: &mut UserFields, file: &Path) -> anyhow::Result<()> {
    let text = match (&fields.password_env, &fields.password_file) {
        (Some(_), Some(_)) => bail!("give either passwordEnv or passwordFile"),
        // The name is not repeated, because it may be the password itself.
        (Some(name), None) => {
            Some(std::env::var(name).ok().context("the variable of passwordEnv is not set")?)
        }
        (None, Some(name)) => Some(text_of(&file.with_file_name("").join(name))?),
        (None, None) => None,
    };
    fields.password = text.map(|text| Secret::new(text.trim()));
    fields.brokers.values_mut().try_for_each(|fields| read_password(fields, file))
}

fn text_of(file: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    let (text, _, has_undecodable) = UTF_8.decode(&bytes);
    ensure!(
        !has_undecodable && !text.contains('\0'),
        "{} is not a text in UTF-8: save it as UTF-8",
        file.display()
    );
    Ok(text.into_owned())
}

/// Hidden names are left out, such as `.git`, and `..data` in a volume of Kubernetes.
fn files_at(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in path.read_dir()? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let is_yaml = path
            .extension()
            .is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"));
        if !name.as_encoded_bytes().starts_with(b".") && (is_yaml || path.is_dir()) {
            files.extend(files_at(&path)?);
        }
    }
    files.sort();
    Ok(files)
}
