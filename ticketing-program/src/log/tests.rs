use super::*;

fn fields() -> Fields {
    Fields {
        message: "refused\x1b[2J".to_owned(),
        others: vec![
            ("peer", Value::Text("[::1]:9".to_owned())),
            ("why", Value::Text("a \"b\"\n\u{202e}".to_owned())),
        ],
    }
}

#[test]
fn what_peers_chose_is_escaped_in_both_formats() {
    let text = text_line(UNIX_EPOCH, Level::WARN, &fields());
    assert_eq!(
        text,
        "1970-01-01T00:00:00.000Z WARN refused\\u{1b}[2J peer=[::1]:9 why=\"a \\\"b\\\"\\u{a}\\u{202e}\"\n"
    );
    let json = json_line(UNIX_EPOCH, Level::WARN, &fields());
    assert_eq!(
        json,
        concat!(
            r#"{"time":"1970-01-01T00:00:00.000Z","level":"warn","message":"refused\u001b[2J","#,
            r#""peer":"[::1]:9","why":"a \"b\"\u000a\u202e"}"#,
            "\n"
        )
    );
}

#[test]
fn numbers_and_truth_values_are_such_in_json() {
    let sink = Kept::default();
    let (log, flusher) = Log::start(LogFormat::Json, Level::INFO, sink.clone()).expect("a thread");
    tracing::subscriber::with_default(log, || {
        tracing::info!(suppressed = 5_u32, change = -1, is_first = true, part = -0.5, odd = f64::NAN, peer = %7, "m");
    });
    flusher.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    let fields = r#""suppressed":5,"change":-1,"is_first":true,"part":-0.5,"odd":"none","peer":"7"}"#;
    assert!(text.trim_end().ends_with(fields), "{text}");
}

#[test]
fn numbers_have_the_decimals_that_they_need() {
    for (value, text) in [(0.0, "0"), (250.0, "250"), (0.000_000_001, "0.000000001"), (12.340_5, "12.3405")] {
        assert_eq!(decimal(value).as_deref(), Some(text));
    }
    assert_eq!([f64::INFINITY, 1e300].map(decimal), [None, None]);
}

#[test]
fn libraries_are_heard_from_debug_on() {
    let sink = Kept::default();
    let (log, handle) = Log::start(LogFormat::Text, Level::INFO, sink.clone()).expect("a thread");
    let say = |number: u32| tracing::error!(target: "openraft::core", number, "unreachable");
    tracing::subscriber::with_default(log, || {
        say(1);
        handle.log_more();
        say(2);
    });
    handle.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    assert!(text.contains("number=2") && !text.contains("number=1"), "{text}");
}

#[test]
fn the_level_changes_while_it_runs_and_keys_keep_their_quotes() {
    let sink = Kept::default();
    let (log, handle) = Log::start(LogFormat::Text, Level::INFO, sink.clone()).expect("a thread");
    let say = |number: u32| tracing::debug!(number, key = ?"a \"b\" c=\n", odd = %"\" x=", "said");
    tracing::subscriber::with_default(log, || {
        say(1);
        handle.log_more();
        assert_eq!(handle.level(), Level::DEBUG);
        say(2);
        handle.log_as_before();
        say(3);
    });
    handle.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    let said: Vec<&str> =
        text.lines().filter_map(|line| line.split_once("DEBUG ")).map(|(_, said)| said).collect();
    assert_eq!(said, [r#"said number=2 key="a \"b\" c=\u{a}" odd="\" x=""#], "{text}");
    assert_eq!(text.matches("log level").count(), 2, "{text}");
}

#[test]
fn different_values_are_logged_differently() {
    for (format, expected) in [
        (LogFormat::Text, r#"a="\"b\"" b='b' c=\u{9} d="\\u{9}" e="न्\"""#),
        (LogFormat::Json, r#""a":"\"b\"","b":"'b'","c":"\u0009","d":"\\u{9}","e":"न्\"""#),
    ] {
        let sink = Kept::default();
        let (log, handle) = Log::start(format, Level::INFO, sink.clone()).expect("a thread");
        tracing::subscriber::with_default(log, || {
            tracing::info!(a = "\"b\"", b = "'b'", c = "\t", d = r"\u{9}", e = ?"न्\"");
        });
        handle.flush();
        let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
        assert!(text.contains(expected), "{text}");
    }
}

/// A sink that captures its output.
#[derive(Clone, Default)]
struct Kept(Arc<std::sync::Mutex<Vec<u8>>>);

impl io::Write for Kept {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A sink that accepts `left` writes and then fails, like a closed pipe or a full disk.
struct Failing {
    left: usize,
}

impl io::Write for Failing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A sink that blocks, like a full pipe without a reader.
struct Stuck(Receiver<()>);

impl io::Write for Stuck {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.recv();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn log_many(log: &Log) {
    for _ in 0..3 * QUEUE {
        match log.queue.try_send(Job::Line("line\n".to_owned())) {
            Ok(()) | Err(_) => {}
        }
    }
}

#[test]
fn a_sink_that_fails_or_is_stuck_stops_nobody() {
    let (log, flusher) = Log::start(LogFormat::Text, Level::INFO, Failing { left: 1 }).expect("a thread");
    log_many(&log);
    flusher.flush();

    let (unblock, blocked) = mpsc::channel();
    let (log, flusher) = Log::start(LogFormat::Text, Level::INFO, Stuck(blocked)).expect("a thread");
    log_many(&log);
    let start = Instant::now();
    flusher.flush();
    assert!(start.elapsed() < FLUSH * 4);
    drop(unblock);
}
