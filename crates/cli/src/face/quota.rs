//! Limits and sizes of folders, in all three outputs.

use mortar_api::quota::{ChangeQuota, FolderSize, LimitList, ListLimits, ListedLimit, QuotaAction, Sizes, Unit};
use mortar_logic::terminal_text::visible;
use mortar_logic::values::size;

use super::table::{row, table};
use super::xml_element::{Element, leaf, node};

const BYTES_HEAD: &str = "                  Path                   Hard-limit  Soft-limit      Used  Available  \
                          Soft-limit exceeded? Hard-limit exceeded?";
const OBJECTS_HEAD: &str = "                  Path                   Hard-limit   Soft-limit      Files       Dirs     \
                            Available  Soft-limit exceeded? Hard-limit exceeded?";

/// What is left, and whether the soft and the hard limit are exceeded.
fn standing(limit: &ListedLimit, unit: Unit) -> (u64, &'static str, &'static str) {
    let (used, word) = (limit.used.of(unit), |is| if is { "Yes" } else { "No" });
    (limit.hard.saturating_sub(used), word(used >= limit.hard || used > limit.soft), word(used >= limit.hard))
}

/// A size as GlusterFS prints it: `0Bytes`, `20.0MB`.
fn gluster_size(bytes: u64) -> String {
    let units = (1..=5).zip(["KB", "MB", "GB", "TB", "PB"]).map(|(power, name)| (1_u64 << (10 * power), name));
    match units.take_while(|(unit, _)| bytes >= *unit).last() {
        Some((unit, name)) => format!("{:.1}{name}", bytes as f64 / unit as f64),
        None => format!("{bytes}Bytes"),
    }
}

pub(super) fn gluster_list(request: &ListLimits, list: &LimitList) -> String {
    if list.limits.is_empty() {
        return format!("quota: No quota configured on volume {}\n", request.volume);
    }
    let line = |limit: &ListedLimit| {
        let (ListedLimit { hard, soft_percent, soft, used, .. }, path) = (limit, visible(&limit.path));
        let (left, beyond_soft, beyond_hard) = standing(limit, request.unit);
        let figures = match request.unit {
            Unit::Bytes => {
                let [hard, soft, used, left] = [*hard, *soft, used.bytes, left].map(gluster_size);
                format!("{hard:>7} {:>7}({soft}) {used:>8} {left:>7}", format!("{soft_percent}%"))
            }
            Unit::Objects => {
                let (files, directories) = (used.files, used.directories);
                format!("{hard:>9} {:>9}({soft}) {files:>10} {directories:>9} {left:>11}", format!("{soft_percent}%"))
            }
        };
        format!("{path:<40} {figures} {beyond_soft:>15} {beyond_hard:>20}\n")
    };
    let head = if request.unit == Unit::Bytes { BYTES_HEAD } else { OBJECTS_HEAD };
    format!("{head}\n{}\n{}", "-".repeat(head.len()), list.limits.iter().map(line).collect::<String>())
}

pub(super) fn xml_list(unit: Unit, list: &LimitList) -> Element {
    let element = |limit: &ListedLimit| {
        let (left, beyond_soft, beyond_hard) = standing(limit, unit);
        let mut fields = vec![
            leaf("path", &limit.path),
            leaf("hard_limit", limit.hard),
            leaf("soft_limit_percent", format!("{}%", limit.soft_percent)),
            leaf("soft_limit_value", limit.soft),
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
        let [used, soft, hard] = [limit.used.of(*unit), limit.soft, limit.hard].map(|it| amount(it, *unit));
        let share = u128::from(limit.used.of(*unit)) * 100 / u128::from(limit.hard.max(1));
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
