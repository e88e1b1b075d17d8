// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl top`, which shows all nodes and their busiest processes, live.
//!
//! The daemon reports the nodes. The processes are read from `/proc` of a cluster session, in which this program runs
//! itself.

mod picture;

use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, TableState};

use self::picture::{Looker, Picture, Process};
use crate::fail::Fail;
use crate::out::{self, Output};
use crate::shell;

/// Pause between two updates.
const EVERY: Duration = Duration::from_secs(2);
/// Time between the two measurements of `--once`.
const ONCE: Duration = Duration::from_secs(1);
const HELP: &str =
    "q quit  m move to the best node  w would it move?  k signal  c by CPU  r by memory  / find";

/// `ssictl top`.
#[derive(Args, Debug)]
pub(crate) struct Top {
    /// Print the state once and exit
    #[arg(long)]
    pub(crate) once: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Displays everything until the user quits, or prints it once.
pub(crate) fn top(socket: &Path, a: &Top) -> Result<ExitCode, Fail> {
    if !shell::is_session() {
        return Err(shell::again_in_session());
    }
    let mut looker = Looker::default();
    if a.once || a.output == Output::Json || !std::io::stdout().is_terminal() {
        looker.look(socket)?;
        std::thread::sleep(ONCE);
        let picture = looker.look(socket)?;
        return print(&picture, a.output).map(|()| ExitCode::SUCCESS);
    }
    let mut terminal = ratatui::init();
    let shown = Screen::default().run(&mut terminal, socket, &mut looker);
    ratatui::restore();
    shown.map(|()| ExitCode::SUCCESS)
}

fn print(picture: &Picture, output: Output) -> Result<(), Fail> {
    if output == Output::Json {
        return out::json(picture);
    }
    for line in picture.lines() {
        out::line(&line)?;
    }
    out::line("")?;
    for p in &picture.processes {
        out::line(&p.cells().join(" "))?;
    }
    Ok(())
}

#[derive(Default)]
struct Screen {
    picture: Picture,
    /// The selected process. It is kept by its number, because its row changes with every update.
    chosen: Option<u32>,
    by_memory: bool,
    find: String,
    asks: Option<Asks>,
    /// The result of the last key, or the latest event.
    said: String,
}

/// What the user is typing.
#[derive(Debug, PartialEq)]
enum Asks {
    /// A text to search for.
    Find,
    /// A signal for the selected process, as far as it has been typed.
    Signal(String),
}

impl Screen {
    fn run(
        mut self,
        terminal: &mut ratatui::DefaultTerminal,
        socket: &Path,
        looker: &mut Looker,
    ) -> Result<(), Fail> {
        let failed = |e: std::io::Error| Fail::other(&e);
        let mut next = Instant::now();
        loop {
            if Instant::now() >= next {
                self.picture = looker.look(socket)?;
                if !self.picture.moves.is_empty() {
                    let moves = self.picture.moves.iter();
                    let moves = moves.map(|m| format!("{} from n{} to n{}", m.pid, m.from, m.to));
                    self.said = format!("moved: {}", moves.collect::<Vec<_>>().join(", "));
                }
                next = Instant::now() + EVERY;
            }
            terminal.draw(|frame| self.draw(frame)).map_err(failed)?;
            let left = next.saturating_duration_since(Instant::now());
            if !event::poll(left).map_err(failed)? {
                continue;
            }
            let Event::Key(key) = event::read().map_err(failed)? else {
                continue;
            };
            if key.kind != KeyEventKind::Press {
                continue;
            }
            let is_interrupt =
                key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
            if is_interrupt || self.asks.is_none() && key.code == KeyCode::Char('q') {
                return Ok(());
            }
            if self.press(key.code, socket) {
                next = Instant::now();
            }
        }
    }

    /// The processes that are displayed, in order.
    fn shown(&self) -> Vec<&Process> {
        let all = self.picture.processes.iter();
        let mut shown: Vec<&Process> = all
            .filter(|p| {
                p.command.contains(&self.find)
                    || p.user == self.find
                    || format!("n{}", p.node) == self.find
            })
            .collect();
        if self.by_memory {
            shown.sort_by_key(|p| std::cmp::Reverse(p.memory_bytes));
        }
        shown
    }

    /// The row of the selected process, if it is displayed.
    fn row(&self) -> Option<usize> {
        let chosen = self.chosen?;
        self.shown().iter().position(|p| p.pid == chosen)
    }

    /// Moves the selection by this number of rows.
    fn choose(&mut self, below: isize) {
        let row = self.row().map_or(0, |row| row.saturating_add_signed(below));
        let shown = self.shown();
        let found = shown.get(row).or(shown.last());
        self.chosen = found.map(|p| p.pid);
    }

    /// Handles a key. Returns whether the display should be updated.
    fn press(&mut self, key: KeyCode, socket: &Path) -> bool {
        if let Some(asks) = &mut self.asks {
            let text = match asks {
                Asks::Find => &mut self.find,
                Asks::Signal(name) => name,
            };
            match key {
                KeyCode::Enter => {
                    if let (Some(Asks::Signal(name)), Some(pid)) = (self.asks.take(), self.chosen) {
                        self.said = send(pid, &name);
                        return true;
                    }
                }
                KeyCode::Esc => {
                    text.clear();
                    self.asks = None;
                }
                KeyCode::Backspace => drop(text.pop()),
                KeyCode::Char(c) => text.push(c),
                _ => {}
            }
            return false;
        }
        match (key, self.chosen) {
            (KeyCode::Down, _) => self.choose(1),
            (KeyCode::Up, _) => self.choose(-1),
            (KeyCode::Char('/'), _) => (self.asks, self.find) = (Some(Asks::Find), String::new()),
            (KeyCode::Char('c'), _) => self.by_memory = false,
            (KeyCode::Char('r'), _) => self.by_memory = true,
            (KeyCode::Char('m'), Some(pid)) => {
                self.said = told(socket, &["migrate", &pid.to_string(), "--to", "best"]);
                return true;
            }
            (KeyCode::Char('w'), Some(pid)) => self.said = told(socket, &["why", &pid.to_string()]),
            (KeyCode::Char('k'), Some(_)) => self.asks = Some(Asks::Signal("TERM".to_owned())),
            (KeyCode::Char('m' | 'w' | 'k'), None) => {
                "choose a process with the arrow keys".clone_into(&mut self.said)
            }
            _ => {}
        }
        false
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let nodes = self.picture.lines();
        let height = u16::try_from(nodes.len()).unwrap_or(u16::MAX);
        let parts = [
            Constraint::Length(height),
            Constraint::Min(3),
            Constraint::Length(2),
        ];
        let [top, middle, bottom] = Layout::vertical(parts).areas(frame.area());
        let lines: Vec<Line<'_>> = nodes.into_iter().map(Line::from).collect();
        frame.render_widget(Paragraph::new(lines), top);
        let rows: Vec<Row<'_>> = self.shown().iter().map(|p| Row::new(p.cells())).collect();
        let widths = [7, 3, 8, 1, 5, 5, 6].map(Constraint::Length);
        let widths = widths.into_iter().chain([Constraint::Min(10)]);
        let header = Row::new([
            "    PID", "ON", "USER", "S", " CPU%", "WAIT%", "MEMORY", "COMMAND",
        ]);
        // Without colours, so that it is visible on every terminal.
        let reversed = Style::new().add_modifier(Modifier::REVERSED);
        let table = Table::new(rows, widths)
            .header(header.style(reversed))
            .row_highlight_style(reversed);
        let mut rows = TableState::new().with_selected(self.row());
        frame.render_stateful_widget(table, middle, &mut rows);
        let line = match &self.asks {
            Some(Asks::Find) => format!("find: {}_", self.find),
            Some(Asks::Signal(name)) => format!("signal: {name}_"),
            None => self.said.clone(),
        };
        frame.render_widget(
            Paragraph::new(vec![Line::from(line), Line::from(HELP)]),
            bottom,
        );
    }
}

/// Sends a signal and returns the result as text. `name` is a signal name, with or without `SIG`, or a number.
fn send(pid: u32, name: &str) -> String {
    let name = name.trim().to_uppercase();
    let signal = match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number).ok(),
        Err(_) => format!("SIG{}", name.trim_start_matches("SIG"))
            .parse()
            .ok(),
    };
    let Some(signal) = signal else {
        return format!("there is no signal {name}");
    };
    match kill(Pid::from_raw(pid.cast_signed()), signal) {
        Ok(()) => format!("{pid} was sent {signal}"),
        Err(e) => format!("{pid}: {e}"),
    }
}

/// The first line of output of another run of this tool.
fn told(socket: &Path, words: &[&str]) -> String {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg("--socket")
        .arg(socket)
        .args(words)
        .stdin(Stdio::null());
    // The program name that appears in error messages.
    command.arg0("ssictl");
    match command.output() {
        Ok(output) => {
            let text = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&text);
            text.lines().next().unwrap_or_default().to_owned()
        }
        Err(e) => e.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use unum_api::Node;

    use super::picture::Averages;

    fn process(pid: u32, command: &str) -> Process {
        Process {
            pid,
            node: 2,
            user: "user".to_owned(),
            state: 'R',
            cpu: 99.5,
            usage: Some(Averages {
                cpu_10s: 80.0,
                cpu_60s: 20.0,
                waited: 12.5,
            }),
            memory_bytes: 3 << 20,
            command: command.to_owned(),
        }
    }

    #[test]
    fn all_is_seen_in_eighty_columns() {
        let mut screen = Screen::default();
        screen.picture.processes = vec![process(294_929, "make -j8"), process(163_840, "sleep 7")];
        screen.picture.members = vec![Node {
            site: None,
            id: 2,
            name: "n2".to_owned(),
            addr: String::new(),
            state: "up".to_owned(),
            role: String::new(),
            cordoned: false,
        }];
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let text = terminal.backend().to_string();
        for part in [
            "n2        up",
            " 294929 n2  user     R  99.5  12.5     3M make -j8",
            "q quit",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        // After `/`, letters are part of the search text and not commands.
        for key in ['/', 'm', 'a', 'k'] {
            screen.press(KeyCode::Char(key), Path::new("/none"));
        }
        assert_eq!(screen.shown().len(), 1);
        screen.press(KeyCode::Esc, Path::new("/none"));
        // The selection follows the process to its new row.
        screen.press(KeyCode::Down, Path::new("/none"));
        screen.picture.processes.reverse();
        assert_eq!((screen.chosen, screen.row()), (Some(294_929), Some(1)));
        // The user cancels the signal.
        screen.press(KeyCode::Char('k'), Path::new("/none"));
        assert_eq!(screen.asks, Some(Asks::Signal("TERM".to_owned())));
        screen.press(KeyCode::Esc, Path::new("/none"));
        assert_eq!(screen.asks, None);
    }

    #[test]
    fn signals_have_names_and_numbers() {
        for text in ["no", "", "0", "99"] {
            assert!(send(1, text).contains("no signal"), "{text}");
        }
        // No process has this number.
        for text in ["sigterm", "Term", "15"] {
            assert!(
                send(i32::MAX.cast_unsigned(), text).contains("ESRCH"),
                "{text}"
            );
        }
    }
}
