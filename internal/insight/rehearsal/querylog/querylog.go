// Package querylog reads the statements of a slow query log or a general query log, as MySQL and
// MariaDB write them to a file.
//
// Neither format escapes anything, so a line inside a statement can look like the start of an
// entry. The statement is then cut short. Readers must treat every entry as untrusted text.
package querylog

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"regexp"
	"strings"
)

const (
	// MaxStatement is the length in bytes of the longest statement that Read passes on.
	MaxStatement = 64 << 10
	// maxConnections limits the connections whose databases are remembered. A log need not show the
	// end of each.
	maxConnections = 100_000
)

// ErrFormat means that the input has no entry of either kind of log.
var ErrFormat = errors.New("it is neither a slow query log nor a general query log")

// Entry is one statement.
type Entry struct {
	// Database is the default database, or "" if the log does not show it.
	Database string
	SQL      []byte
}

var (
	// generalEntry matches the time, the connection, the command and its argument. MySQL prints the
	// time in RFC 3339. MariaDB prints YYMMDD H:MM:SS, and only when it has changed.
	generalEntry = regexp.MustCompile(
		`^(?:\d{4}-\d\d-\d\dT[\d:.+\-Z]+\t|\d{6} [ \d]\d:\d\d:\d\d\t|\t\t) *(\d+) ([A-Z][A-Za-z ]*)(?:\t|\r?\n|$)`)
	// banner matches the lines that a server writes when it opens a log.
	banner = regexp.MustCompile(`^(\S.*, Version: .* started with:|Tcp port: \d+ .*|Time\s+Id Command\s+Argument)\s*$`)
	// connect matches the argument of Connect and Change user.
	connect = regexp.MustCompile(`^\S+ (?:as \S+ )?on (.*?)(?: ?using \S+)?$`)
	use     = regexp.MustCompile("(?i)^use\\s+`?([^`;]+)`?;?\\s*$")
	// schema matches the header in which MariaDB's slow log names the database.
	schema = regexp.MustCompile(`^# Thread_id: \d+ +Schema: (\S*) `)
	// slowSettings matches the statement that the slow log adds before each entry.
	slowSettings = regexp.MustCompile(`^SET ((last_insert_id|insert_id)=\d+,)*timestamp=[\d.]+;\s*$`)
)

// reader is the state of Read.
type reader struct {
	visit func(Entry) error
	// The first entry decides the format.
	isSlow, isGeneral bool
	// databases has the default database by connection. The slow log has one for all, under "".
	databases map[string]string

	// The entry that is being read. collects is false if it is not a statement.
	connection string
	collects   bool
	text       []byte
	isTooLong  bool

	tooLong int
}

// Read calls visit for each statement in r, and stops at its first error. An execution of a
// prepared statement has its values in the text. tooLong counts the statements that were left out
// for their length. Read fails with ErrFormat if r has no entry.
func Read(r io.Reader, visit func(Entry) error) (tooLong int, _ error) {
	state := reader{visit: visit, databases: map[string]string{}}
	lines := bufio.NewReaderSize(r, MaxStatement)
	for continues := false; ; {
		line, err := lines.ReadSlice('\n')
		isPartial := errors.Is(err, bufio.ErrBufferFull)
		if err != nil && !isPartial && !errors.Is(err, io.EOF) {
			return state.tooLong, err
		}
		if continues {
			state.isTooLong = true
		} else if err := state.addLine(line); err != nil {
			return state.tooLong, err
		}
		continues = isPartial
		if errors.Is(err, io.EOF) {
			break
		}
	}
	if !state.isSlow && !state.isGeneral {
		return 0, ErrFormat
	}
	err := state.endEntry()
	return state.tooLong, err
}

func (r *reader) addLine(line []byte) error {
	if banner.Match(line) {
		return r.endEntry()
	}
	if !r.isSlow {
		if m := generalEntry.FindSubmatch(line); m != nil {
			r.isGeneral = true
			return r.beginGeneral(string(m[1]), string(m[2]), line[len(m[0]):])
		}
	}
	beginsSlowEntry := bytes.HasPrefix(line, []byte("# Time: ")) || bytes.HasPrefix(line, []byte("# User@Host: "))
	if !r.isGeneral && beginsSlowEntry {
		r.isSlow = true
		err := r.endEntry()
		r.collects = true
		return err
	}
	if r.isSlow && len(r.text) == 0 && r.readSlowHeader(line) {
		return nil
	}
	r.append(line)
	return nil
}

// readSlowHeader reports whether a line of the slow log precedes the statement.
func (r *reader) readSlowHeader(line []byte) bool {
	if m := schema.FindSubmatch(line); m != nil {
		r.setDatabase(string(m[1]))
	}
	if m := use.FindSubmatch(line); m != nil {
		r.setDatabase(string(m[1]))
		return true
	}
	return bytes.HasPrefix(line, []byte("#")) || slowSettings.Match(line)
}

func (r *reader) beginGeneral(connection, command string, argument []byte) error {
	if err := r.endEntry(); err != nil {
		return err
	}
	r.connection = connection
	switch command {
	case "Query", "Execute": // the text of Prepare has no values
		r.collects = true
		r.append(argument)
	case "Init DB":
		r.setDatabase(string(argument))
	case "Connect", "Change user":
		if m := connect.FindSubmatch(bytes.TrimRight(argument, "\r\n")); m != nil {
			r.setDatabase(string(m[1]))
		}
	case "Quit":
		delete(r.databases, connection)
	}
	return nil
}

func (r *reader) setDatabase(name string) {
	const maxName = 256
	if len(r.databases) >= maxConnections {
		clear(r.databases)
	}
	r.databases[r.connection] = strings.Clone(strings.TrimSpace(name[:min(len(name), maxName)]))
}

func (r *reader) append(text []byte) {
	switch {
	case !r.collects:
	case len(r.text)+len(text) > MaxStatement:
		r.isTooLong = true
	default:
		r.text = append(r.text, text...)
	}
}

func (r *reader) endEntry() error {
	sql := bytes.TrimSpace(r.text)
	wasStatement, wasTooLong := r.collects, r.isTooLong
	r.text, r.collects, r.isTooLong = nil, false, false
	if r.isSlow {
		sql = bytes.TrimSuffix(sql, []byte(";"))
	}
	if wasStatement && wasTooLong {
		r.tooLong++
		return nil
	}
	if m := use.FindSubmatch(sql); m != nil {
		r.setDatabase(string(m[1]))
		return nil
	}
	if len(sql) == 0 {
		return nil
	}
	return r.visit(Entry{Database: r.databases[r.connection], SQL: sql})
}
