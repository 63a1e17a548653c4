//! From the words on the command line to what is printed: the thin shell around the pure parts.

use std::io::{IsTerminal as _, Write};
use std::pin::Pin;

use mortar_api::growth::Grow;
use mortar_api::pool::Saved;
use mortar_logic::terminal_text::visible_json;

use crate::access::{self, AccessCommand};
use crate::client::Client;
use crate::command::{Invocation, parse};
use crate::execute::{Answer, execute, with_brick_as_listed};
use crate::face::{self, Output, gluster, plain, xml};
use crate::globals::{Format, Globals, Instead, UnknownOption};
use crate::grammar::Top;
use crate::prompt::{self, Reply};
use crate::{Command, client::CallError, shell, state, top, upgrade};

/// Under which name the command line was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Face {
    Mortar,
    Gluster,
}

/// What is left to do after the words were read.
pub enum Next {
    /// Print this and exit.
    Print(Output),
    /// One of the binary's own roles, which its caller runs.
    Role(Box<Top>),
    /// Print the version. The binary does so, because no other crate is to be compiled again for a new commit.
    Version,
}

/// Reads the words after the program's name and, for a command, asks the daemon.
pub fn run(face: Face, words: Vec<String>) -> Pin<Box<dyn Future<Output = Next>>> {
    Box::pin(read_words(face, words))
}

async fn read_words(face: Face, words: Vec<String>) -> Next {
    // The roles take options of their own, which are not the command line's.
    if face == Face::Mortar && words.first().is_some_and(|word| is_role(word)) {
        return role(&words);
    }
    let (globals, words) = match Globals::extract(words) {
        Ok(extracted) => extracted,
        Err(unknown) => return Next::Print(unknown_option(face, &unknown)),
    };
    if face == Face::Gluster && words.is_empty() && globals.instead.is_none() {
        return Next::Print(shell::run(&globals).await);
    }
    asked(face, &globals, words).await
}

/// Performs one line of the `gluster` shell.
pub(crate) async fn perform_words(face: Face, globals: &Globals, words: Vec<String>) -> Output {
    let (globals, words) = match globals.clone().extended(words) {
        Ok(extended) => extended,
        Err(unknown) => return unknown_option(face, &unknown),
    };
    match asked(face, &globals, words).await {
        Next::Print(output) => output,
        Next::Role(_) | Next::Version => Output::fail("this is no command for the shell", 1),
    }
}

fn unknown_option(face: Face, unknown: &UnknownOption) -> Output {
    match face {
        Face::Gluster => gluster::unknown_option(&unknown.to_string()).visible(),
        Face::Mortar => Output::fail(format!("mortar: {unknown}\nSee `mortar --help`."), 2),
    }
}

async fn asked(face: Face, globals: &Globals, words: Vec<String>) -> Next {
    if let Some(instead) = globals.instead {
        return instead_of_command(face, instead, &words);
    }
    if globals.watch && face == Face::Gluster {
        return Next::Print(unknown_option(face, &UnknownOption("--watch".to_owned())));
    }
    let (words, watches) = if face == Face::Mortar { watched(words) } else { (words, false) };
    match parse(&words, face == Face::Mortar) {
        Ok(Invocation::Role(role)) => Next::Role(role),
        Ok(Invocation::Command(Command::PoolTop { volume })) => Next::Print(top::run(globals, volume.as_deref()).await),
        Ok(Invocation::Command(Command::PoolStatus)) if globals.watch => Next::Print(watch_status(globals).await),
        Ok(Invocation::Explain(code)) => Next::Print(face::pool_status::explain(code.as_deref())),
        Ok(Invocation::Command(command)) if watches => Next::Print(watch(globals, &command).await),
        Ok(Invocation::Plan(planned)) => Next::Print(face::plan::render(globals.format, &planned)),
        Ok(Invocation::Help(topic)) => Next::Print(face::help::render(topic)),
        Ok(Invocation::Command(mut command)) => {
            if globals.careless {
                command.insist();
            }
            Next::Print(perform(face, globals, &command).await)
        }
        Err(misuse) => Next::Print(match face {
            Face::Gluster => gluster::misuse(&misuse).visible(),
            Face::Mortar if words.is_empty() => help(&words),
            Face::Mortar => plain::misuse(&misuse),
        }),
    }
}

fn is_role(word: &str) -> bool {
    matches!(
        word,
        "doctor"
            | "adopt"
            | "release"
            | "csi"
            | "trace"
            | "metrics"
            | "quickstart"
            | "daemon"
            | "mount"
            | "brick"
            | "heald"
            | "rebalance"
            | "completions"
            | "man"
    )
}

/// Parses a role's arguments with clap alone, including its options, help and error messages.
fn role(words: &[String]) -> Next {
    use clap::Parser;
    let args = std::iter::once("mortar".to_owned()).chain(words.iter().cloned());
    match crate::grammar::Words::try_parse_from(args) {
        Ok(parsed) => Next::Role(Box::new(parsed.top)),
        Err(error) => {
            let text = error.to_string();
            let code = u8::try_from(error.exit_code()).unwrap_or(2);
            Next::Print(
                if error.use_stderr() { Output { stderr: text, code, ..Output::default() } } else { Output::out(text) }
                    .visible(),
            )
        }
    }
}

fn help(words: &[String]) -> Output {
    use clap::CommandFactory;
    let mut command = crate::grammar::Words::command();
    command.build();
    for word in words {
        match command.find_subcommand(word) {
            Some(next) => command = next.clone(),
            None => break,
        }
    }
    Output::out(command.render_long_help().to_string())
}

fn instead_of_command(face: Face, instead: Instead, words: &[String]) -> Next {
    Next::Print(match (face, instead) {
        (_, Instead::PrintLogdir) => Output::out("/var/log/mortar\n"),
        (_, Instead::PrintStatedumpdir) => Output::out("/run/mortar\n"),
        (Face::Gluster, Instead::Help) => gluster::usage(),
        (Face::Mortar, Instead::Help) => help(words),
        (Face::Gluster, Instead::Version) => gluster::version(),
        (Face::Mortar, Instead::Version) => return Next::Version,
    })
}

/// Moves the cursor to the top and clears the screen.
pub(crate) const CLEAR: &str = "\x1b[H\x1b[2J";

/// The minimum timeout of a command that may read the whole volume.
pub(crate) const LONG_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(7 * 24 * 3600);

async fn perform(face: Face, globals: &Globals, command: &Command) -> Output {
    if command.is_only_mortars() && globals.format == Format::Xml {
        return Output::fail("mortar: GlusterFS has no XML for this command; use --json", 2);
    }
    if !globals.script
        && let Some(question) = prompt::question(command)
    {
        match confirm(question) {
            Ok(Reply::Yes) => {}
            Ok(Reply::No) => return Output::default(),
            Ok(Reply::Invalid) => return Output::out("Invalid input, please enter y/n\n"),
            Err(error) => return Output::fail(format!("cannot ask for confirmation: {error}"), 1),
        }
    }
    let timeout = match command {
        Command::VolumeVerify { .. } => globals.timeout.max(LONG_TIMEOUT),
        Command::Snapshot(command) if command.is_long() => globals.timeout.max(LONG_TIMEOUT),
        Command::Mirror(command) if command.is_long() => globals.timeout.max(LONG_TIMEOUT),
        _ => globals.timeout,
    };
    let client = Client::new(&globals.socket, timeout).answered_by(globals.member.clone());
    if *command == Command::PoolUpgrade && globals.format == Format::Text {
        return upgrade::run(&client, globals.script).await.visible();
    }
    if let (Command::Access(AccessCommand::Secure { volume, check: false }), false) = (command, globals.script) {
        if globals.format != Format::Text {
            return Output::fail("mortar: with --json, say 'check' to look or --yes to secure", 2);
        }
        return access::secure_in_turn(&client, volume.as_deref())
            .await
            .unwrap_or_else(|error| plain::failed(&error).visible());
    }
    if let (Command::Grow(grow @ Grow { dry_run: false, .. }), false) = (command, globals.script) {
        if globals.format != Format::Text {
            return Output::fail("mortar: with --json, say 'dry-run' to look or --yes to grow", 2);
        }
        return grow_if_wanted(&client, grow).await.unwrap_or_else(|error| plain::failed(&error)).visible();
    }
    if let Command::GetState(request) = command {
        return state::write(&client, request).await;
    }
    let command = &with_brick_as_listed(&client, command).await;
    let result = execute(&client, command).await;
    if let (Command::PoolSave { file }, Ok(Answer::Saved(saved))) = (command, &result) {
        return saved_to(file, saved);
    }
    let mut output = word(face, globals.format, command, &result);
    if *command == Command::PoolStatus {
        output.code = match &result {
            Ok(Answer::Pool(status)) => face::pool_status::exit_code(status),
            // Exit as for an error, not a warning, when the daemon does not answer: monitoring reads the code.
            _ => 2,
        };
    }
    output
}

/// Shows the plan, and asks.
async fn grow_if_wanted(client: &Client, grow: &Grow) -> Result<Output, CallError> {
    let plan = client.call(&Grow { dry_run: true, ..grow.clone() }).await?;
    print(&Output::out(face::grow::plan(&grow.volume, &plan)).visible());
    if !matches!(confirm("Begin?"), Ok(Reply::Yes)) {
        return Ok(Output::out("Nothing is changed.\n"));
    }
    let begun = client.call(grow).await?;
    let changed = (begun.steps != plan.steps)
        .then(|| format!("The volume has changed meanwhile. {}", face::grow::plan(&grow.volume, &begun)));
    Ok(Output::out(changed.unwrap_or_default() + &face::grow::begun(&grow.volume)))
}

/// Shows the pool's status repeatedly until the user interrupts it.
async fn watch_status(globals: &Globals) -> Output {
    const EVERY: std::time::Duration = std::time::Duration::from_secs(2);
    loop {
        let mut output = perform(Face::Mortar, globals, &Command::PoolStatus).await;
        if std::io::stdout().is_terminal() {
            output.stdout.insert_str(0, CLEAR);
        }
        print(&output);
        tokio::time::sleep(EVERY).await;
    }
}

/// Replaces the file with one that only its owner can read: it holds keys and passwords.
fn saved_to(file: &std::path::Path, saved: &Saved) -> Output {
    use std::os::unix::fs::OpenOptionsExt as _;
    let written = serde_json::to_vec_pretty(saved).map_err(std::io::Error::other).and_then(|text| {
        // Remove an existing file first: other users may be able to read it.
        match std::fs::remove_file(file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut out = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
        out.write_all(&text)?;
        out.sync_all()
    });
    match written {
        Ok(()) => Output::out(format!(
            "The configuration is saved in {}. Keep it secret and off this pool.\n",
            file.display()
        )),
        Err(error) => Output::fail(format!("mortar: {}: {error}", file.display()), 1),
    }
}

/// Replaces a final `watch` by `status`, for jobs that move files. Also returns whether it did.
fn watched(mut words: Vec<String>) -> (Vec<String>, bool) {
    let moves_files = words.get(1).is_some_and(|word| matches!(&word[..], "rebalance" | "remove-brick" | "grow"));
    let last = words.last_mut().filter(|last| moves_files && *last == "watch");
    let watches = last.map(|last| "status".clone_into(last)).is_some();
    (words, watches)
}

/// Shows a job's status every second until the job has ended.
async fn watch(globals: &Globals, command: &Command) -> Output {
    const EVERY: std::time::Duration = std::time::Duration::from_secs(1);
    let client = Client::new(&globals.socket, globals.timeout).answered_by(globals.member.clone());
    let clear = if std::io::stdout().is_terminal() { CLEAR } else { "" };
    loop {
        let result = execute(&client, command).await;
        let goes_on = match &result {
            Ok(Answer::Rebalance(status)) => !face::gluster_growth::overall(status).is_final(),
            Ok(Answer::Growth(report)) => !report.state.is_final(),
            _ => false,
        };
        let mut output = word(Face::Mortar, globals.format, command, &result);
        output.stdout.insert_str(0, clear);
        if !goes_on {
            return output;
        }
        print(&output);
        tokio::time::sleep(EVERY).await;
    }
}

fn confirm(question: &str) -> std::io::Result<Reply> {
    prompt::ask(question, &mut std::io::stdin().lock(), &mut std::io::stdout().lock())
}

/// The wording of a result.
pub fn word(face: Face, format: Format, command: &Command, result: &Result<Answer, CallError>) -> Output {
    let mut output = match (format, face) {
        (Format::Json, _) => return json(result),
        (Format::Text, Face::Mortar) => return plain::render(command, result).visible(),
        (Format::Text, Face::Gluster) => gluster::render(command, result),
        (Format::Xml, _) => xml::render(command, result),
    };
    // Warnings go to stderr: GlusterFS's output, which scripts read, has no place for them.
    for warning in result.iter().flat_map(Answer::warnings) {
        output.stderr.push_str(&format!("Note: {warning}\n"));
    }
    output.visible()
}

/// The API's own shapes: the answer, or `{"error": {"kind", "message", "hint"}}` with exit code 1.
fn json(result: &Result<Answer, CallError>) -> Output {
    let (value, code) = match result {
        Ok(answer) => (serde_json::to_value(answer), 0),
        Err(CallError::Refused(refusal)) => {
            (serde_json::to_value(refusal).map(|error| serde_json::json!({ "error": error })), 1)
        }
        Err(error) => (Ok(serde_json::json!({ "error": { "kind": "unreachable", "message": error.to_string() } })), 1),
    };
    match value.and_then(|value| serde_json::to_string_pretty(&value)) {
        Ok(text) => Output { stdout: visible_json(&text) + "\n", stderr: String::new(), code },
        Err(error) => Output::fail(format!("mortar: {error}"), 1),
    }
}

/// Writes an output to the process's streams. A closed pipe is the reader's choice, not an error.
pub fn print(output: &Output) {
    let _ = std::io::stdout().write_all(output.stdout.as_bytes());
    let _ = std::io::stdout().flush();
    let _ = std::io::stderr().write_all(output.stderr.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_jobs_can_be_watched() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(watched(words("volume rebalance imap0 watch")), (words("volume rebalance imap0 status"), true));
        assert_eq!(watched(words("volume info watch")), (words("volume info watch"), false));
        assert_eq!(watched(words("volume rebalance watch status")), (words("volume rebalance watch status"), false));
    }
}
