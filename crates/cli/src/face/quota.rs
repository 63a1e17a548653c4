//! Limits and sizes of folders, in all three outputs.

use mortar_api::quota::{
    ChangeQuota, FolderSize, LimitList, ListLimits, ListedBounds, ListedLimit, QuotaAction, Sizes, Unit,
};
use mortar_logic::terminal_text::visible;
use mortar_logic::values::size;

use super::table::{row, table};
use super::xml_element::{Element, leaf, node};

/// A field of a folder without a limit.
const NONE: &str = "N/A";

const BYTES_HEAD: &str = "                  Path                   Hard-limit  Soft-limit      Used  Available  \
                          Soft-limit exceeded? Hard-limit exceeded?";
const OBJECTS_HEAD: &str = "                  Path                   Hard-limit   Soft-limit      Files       Dirs     \
                            Available  Soft-limit exceeded? Hard-limit exceeded?";

/// The fields that a limit has in GlusterFS's outputs: the hard limit, the percentage, the soft limit, what is left, and
/// whether each of the two is exceeded. `shown` prints an amount.
fn fields(limit: &ListedLimit, unit: Unit, shown: fn(u64) -> String) -> [String; 6] {
    let Some(ListedBounds { hard, soft_percent, soft }) = limit.bounds else { return [NONE; 6].map(str::to_owned) };
    let (used, word) = (limit.used.of(unit), |is| if is { "Yes" } else { "No" }.to_owned());
    let left = shown(hard.saturating_sub(used));
    [shown(hard), format!("{soft_percent}%"), shown(soft), left, word(used >= hard || used > soft), word(used >= hard)]
}

/// A size as GlusterFS prints it: `0Bytes`, `20.0MB`.
fn gluster_size(bytes: u64) -> String {
    let units = (1..=5).zip(["KB", "MB", "GB", "TB", "PB"]).map(|(power, name)| (1_u64 << (10 * power), name));
    match units.take_while(|(unit, _)| bytes >= *unit).last() {
        Some((unit, name)) => format!("{:.1}{name}", bytes as f64 / unit as f64),
        None => format!("{bytes}Bytes"),
    }
}

fn number(number: u64) -> String {
    number.to_string()
}

pub(super) fn gluster_list(request: &ListLimits, list: &LimitList) -> String {
    if list.limits.is_empty() {
        return format!("quota: No quota configured on volume {}\n", request.volume);
    }
    let line = |limit: &ListedLimit| {
        let (used, path) = (limit.used, visible(&limit.path));
        let shown = if request.unit == Unit::Bytes { gluster_size } else { number };
        let [hard, percent, soft, left, beyond_soft, beyond_hard] = fields(limit, request.unit, shown);
        let soft = if limit.bounds.is_some() { format!("({soft})") } else { String::new() };
        let figures = match request.unit {
            Unit::Bytes => format!("{hard:>7} {percent:>7}{soft} {:>8} {left:>7}", gluster_size(used.bytes)),
            Unit::Objects => {
                format!("{hard:>9} {percent:>9}{soft} {:>10} {:>9} {left:>11}", used.files, used.directories)
            }
        };
        format!("{path:<40} {figures} {beyond_soft:>15} {beyond_hard:>20}\n")
    };
    let head = if request.unit == Unit::Bytes { BYTES_HEAD } else { OBJECTS_HEAD };
    format!("{head}\n{}\n{}", "-".repeat(head.len()), list.limits.iter().map(line).collect::<String>())
}

pub(super) fn xml_list(unit: Unit, list: &LimitList) -> Element {
    let element = |limit: &ListedLimit| {
        let [hard, percent, soft, left, beyond_soft, beyond_hard] = fields(limit, unit, number);
        let mut fields = vec![
            leaf("path", &limit.path),
            leaf("hard_limit", hard),
            leaf("soft_limit_percent", percent),
            leaf("soft_limit_value", soft),
        ];
        fields.extend(match unit {
            Unit::Bytes => vec![leaf("used_space", limit.used.bytes), leaf("avail_space", left)],
            Unit::Objects => {
                vec![
                    leaf("file_count", limit.used.files),
                    leaf("dir_count", limit.used.directories),
                    leaf("available", left),
                ]
            }
        });
        fields.extend([leaf("sl_exceeded", beyond_soft), leaf("hl_exceeded", beyond_hard)]);
        node("limit", fields)
    };
    node("volQuota", list.limits.iter().map(element).collect())
}

fn amount(amount: u64, unit: Unit) -> String {
    if unit == Unit::Bytes { size(amount) } else { amount.to_string() }
}

pub(super) fn plain_list(request: &ListLimits, list: &LimitList) -> String {
    let ListLimits { volume, unit, of_owners, .. } = request;
    if list.limits.is_empty() {
        let words = match unit {
            _ if *of_owners => "limit-user UID SIZE",
            Unit::Bytes => "limit-usage PATH SIZE",
            Unit::Objects => "limit-objects PATH NUMBER",
        };
        return format!("No limits. Set one: mortar volume quota {volume} {words}\n");
    }
    let mut rows = vec![row(&[if *of_owners { "OWNER" } else { "FOLDER" }, "USED", "SOFT", "HARD", "USE"])];
    rows.extend(list.limits.iter().map(|limit| {
        let used = limit.used.of(*unit);
        let Some(ListedBounds { hard, soft, .. }) = limit.bounds else {
            return row(&[&limit.path, &amount(used, *unit), "-", "-", "-"]);
        };
        let share = u128::from(used) * 100 / u128::from(hard.max(1));
        let [used, soft, hard] = [used, soft, hard].map(|it| amount(it, *unit));
        row(&[&limit.path, &used, &soft, &hard, &format!("{share}%")])
    }));
    table(&rows)
}

pub(super) fn plain_change(ChangeQuota { volume, action }: &ChangeQuota) -> String {
    match action {
        QuotaAction::Enable { .. } => {
            format!(
                "Volume {volume} counts its folders. Set a limit: mortar volume quota {volume} limit-usage PATH SIZE\n"
            )
        }
        QuotaAction::Disable => format!("Volume {volume} has no limits any more.\n"),
        QuotaAction::Limit { target, unit: Unit::Bytes, hard, .. } => format!("{target} may hold {}.\n", size(*hard)),
        QuotaAction::Limit { target, hard, .. } => format!("{target} may hold {hard} files and directories.\n"),
        QuotaAction::Remove { target, .. } => format!("The limit on {target} is removed.\n"),
        QuotaAction::Set { name, value } => format!("{name} is {value} now.\n"),
    }
}

pub(super) fn sizes(sizes: &Sizes) -> String {
    let line = |FolderSize { path, used }: &FolderSize| {
        row(&[&size(used.bytes), &used.files.to_string(), &used.directories.to_string(), path])
    };
    let mut rows = vec![row(&["SIZE", "FILES", "DIRECTORIES", "FOLDER"]), line(&sizes.folder)];
    rows.extend(sizes.largest.iter().map(line));
    table(&rows)
}
