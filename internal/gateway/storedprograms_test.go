package gateway

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/storedgen"
)

var (
	programSchemas = flag.Int("program-schemas", 30, "schemas of TestStoredPrograms in the full tier")
	shrinkTime     = flag.Duration("program-shrink", time.Minute, "time for shrinking a failure of TestStoredPrograms")
)

// TestStoredPrograms runs random procedures, functions and triggers on a single server and through
// the gateway. After each statement, the responses, the user variables and all tables must match.
func TestStoredPrograms(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		single := borrowServer(t, flavor).Addr
		mustExec(t, connect(t, single, ""), "CREATE DATABASE app")
		t.Run("script", func(t *testing.T) { b.programScript(t, single) })
		schemas, programs := 1, 6
		if testenv.AtLeast(testenv.Full) {
			schemas, programs = *programSchemas, 10
		}
		total, differing, refused := 0, 0, 0
		for i := range schemas {
			t.Run(fmt.Sprint("schema", i), func(t *testing.T) {
				p := newProgramPair(t, storedgen.NewSchema(testenv.Rand(t), flavor == servers.MariaDB), single, b.addr)
				if i%3 == 2 {
					p.restrictCaller(t)
				}
				for j := range programs {
					t.Run(fmt.Sprint("program", j), func(t *testing.T) {
						total++
						if p.check(t, p.schema.Program(testenv.Rand(t))) {
							refused++
						}
						if t.Failed() {
							differing++
						}
					})
				}
			})
		}
		t.Logf("of %d programs, %d differed and %d had a refused statement", total, differing, refused)
		if refused > max(total/20, 1) {
			t.Error("more than 5% of the programs had a refused statement")
		}
	})
}

// programScript runs the programs of testdata/storedprograms.sql. Each begins with "@section NAME",
// and a line can start with @mysql or @mariadb. Those whose names start with "refused" must be.
func (b *fixture) programScript(t *testing.T, single string) {
	testenv.Require(t, testenv.Full)
	text, err := os.ReadFile("testdata/storedprograms.sql")
	if err != nil {
		t.Fatal(err)
	}
	sections := strings.Split(string(text), "\n@section ")
	schema := &storedgen.Schema{IsMariaDB: b.flavor == servers.MariaDB}
	for line := range strings.Lines(sections[0]) {
		if created := createdTableRE.FindStringSubmatch(line); created != nil {
			schema.Tables, schema.Create = slices.Insert(schema.Tables, 0, created[1]), append(schema.Create, line)
			schema.Contents = append(schema.Contents, "SELECT * FROM "+created[1]+" ORDER BY id")
		} else if writeRE.MatchString(line) {
			schema.Fill = append(schema.Fill, line)
		}
	}
	p := newProgramPair(t, schema, single, b.addr)
	for _, section := range sections[1:] {
		lines := strings.Split(strings.ReplaceAll(section, "\n@"+b.flavor+" ", "\n"), "\n")
		t.Run(lines[0], func(t *testing.T) {
			otherFlavor := " on MariaDB"
			if schema.IsMariaDB {
				otherFlavor = " on MySQL"
			}
			isForOtherFlavor := strings.HasSuffix(lines[0], otherFlavor)
			mustBeRefused := strings.HasPrefix(lines[0], "refused") && !isForOtherFlavor
			isSkipped := func(line string) bool { return line == "" || strings.HasPrefix(line, "@m") }
			if p.check(t, slices.DeleteFunc(lines[1:], isSkipped)) != mustBeRefused {
				t.Errorf("want a refusal: %v", mustBeRefused)
			}
		})
	}
}

// programPair is one schema on the single server and behind the gateway.
type programPair struct {
	schema *storedgen.Schema
	addrs  [2]string // of the server and of the gateway
	admins [2]*client.Conn
	// defined has the definitions that exist, by kind and name. Shrinking keeps most of them.
	defined            map[string]string
	hasMariaDBFunction bool
	caller             string // the user of the sessions; root is the definer
}

func newProgramPair(t *testing.T, schema *storedgen.Schema, single, gateway string) *programPair {
	p := &programPair{schema: schema, addrs: [2]string{single, gateway}, defined: map[string]string{}, caller: "root"}
	for i, addr := range p.addrs {
		p.admins[i] = connect(t, addr, "app")
	}
	t.Cleanup(func() {
		p.dropExcept(t, nil)
		p.both(t, "DROP TABLE IF EXISTS "+strings.Join(schema.Tables, ", "))
	})
	p.both(t, "SET timestamp = 1600000000")
	p.both(t, schema.Create...)
	return p
}

// restrictCaller gives the sessions a user who may only call routines and use the rows of the
// schema's tables. Temporary tables and DDL then need the definer, and so do the statements that
// follow them.
func (p *programPair) restrictCaller(t *testing.T) {
	p.caller = "caller"
	p.both(t, "CREATE USER caller", "GRANT EXECUTE ON app.* TO caller")
	t.Cleanup(func() { p.both(t, "DROP USER caller") })
	for _, table := range p.schema.Tables {
		p.both(t, "GRANT SELECT, INSERT, UPDATE, DELETE ON "+table+" TO caller")
	}
}

func (p *programPair) both(t *testing.T, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		mustExec(t, p.admins[0], sql)
		mustExec(t, p.admins[1], sql)
	}
}

// dropExcept drops the stored code that lines do not define, and all triggers.
func (p *programPair) dropExcept(t *testing.T, lines []string) {
	for _, object := range slices.Sorted(maps.Keys(p.defined)) {
		if strings.HasPrefix(object, "TRIGGER") || !slices.Contains(lines, p.defined[object]) {
			p.both(t, "DROP "+strings.Replace(object, " ", " IF EXISTS ", 1))
			delete(p.defined, object)
		}
	}
}

// programOutcome describes the first line of a program that did not run alike on both sides.
type programOutcome struct {
	line int
	// At most one of these is set. Shrinking preserves the kind of a difference.
	invalid, refusal, kind string
	want, got              string
}

// check runs a program and reports a difference. It returns true after a refusal.
func (p *programPair) check(t *testing.T, lines []string) (isRefused bool) {
	first := p.run(t, lines)
	switch {
	case first.invalid != "":
		t.Fatalf("the server rejects %s: %s", script.Unmarked(lines[first.line]), first.invalid)
	case first.refusal != "":
		t.Logf("refused: %s\n%s", first.refusal, script.Unmarked(lines[first.line]))
		return true
	case first.kind == "":
		return false
	}
	last, deadline := first, time.Now().Add(*shrinkTime)
	lines = script.Shrink(lines[:first.line+1], func(trial []string) bool {
		if time.Now().After(deadline) {
			return false
		}
		o := p.run(t, trial)
		if o.kind == first.kind {
			last = o
		}
		return o.kind == first.kind
	})
	t.Errorf("different %s, with PELORUS_SEED=%d\n%s\n--- server:\n%s--- gateway:\n%s", first.kind, testenv.Seed(),
		p.reproduction(lines[:last.line+1]), last.want, last.got)
	return false
}

// reproduction returns a script with lines and the tables that they name. If the schema has foreign
// keys, it has all tables.
func (p *programPair) reproduction(lines []string) string {
	program := script.Unmarked(strings.Join(lines, "\n"))
	hasForeignKeys := script.Script{Schema: p.schema.Create}.HasForeignKeys()
	var setup []string
	for _, sql := range slices.Concat(p.schema.Create, p.schema.Fill) {
		if hasForeignKeys || strings.Contains(program, " "+strings.Fields(sql)[2]) {
			setup = append(setup, sql)
		}
	}
	return strings.Join(append(setup, storedgen.Start, program), "\n")
}

var (
	definitionRE = regexp.MustCompile(`^(SET sql_mode = '\w*'); (CREATE (\w+ \w+).*)`)
	affectedRE   = regexp.MustCompile(`affected \d+`)
)

// run runs a program in new sessions, on tables with their initial rows.
func (p *programPair) run(t *testing.T, marked []string) programOutcome {
	var lines []string
	for _, line := range marked {
		lines = append(lines, script.Unmarked(line))
	}
	p.dropExcept(t, lines)
	p.hasMariaDBFunction = p.schema.IsMariaDB && strings.Contains(strings.Join(lines, ""), "CREATE FUNCTION f0")
	p.both(t, "SET sql_mode = DEFAULT", "BEGIN")
	for _, table := range p.schema.Tables {
		p.both(t, "DELETE FROM "+table)
	}
	p.both(t, p.schema.Fill...)
	p.both(t, "COMMIT")
	if strings.Contains(strings.Join(lines, ""), storedgen.Scratch) {
		defer p.both(t, "DROP TABLE IF EXISTS "+storedgen.Scratch)
	}
	var sessions [2]*client.Conn
	for i, addr := range p.addrs {
		var err error
		sessions[i], err = client.Dial(t.Context(), client.Config{
			Addr: addr, User: p.caller, Database: "app", MultiStatements: true, DeprecateEOF: true,
		})
		if err != nil {
			t.Fatalf("connect to %s: %v", addr, err)
		}
		mustExec(t, sessions[i], storedgen.Start)
		defer sessions[i].Close()
		defer runLine(sessions[i], "ROLLBACK") // closing does not wait for the locks to be released
	}
	for i, line := range lines {
		var o programOutcome
		if definition := definitionRE.FindStringSubmatch(line); definition == nil {
			o = p.step(t, sessions, line)
		} else if p.defined[definition[3]] != line {
			p.defined[definition[3]] = line
			o = p.define(t, definition[1], definition[2])
			if o != (programOutcome{}) {
				p.defined[definition[3]] = "" // it may exist on one side
			}
		}
		if o != (programOutcome{}) {
			o.line = i
			return o
		}
	}
	return programOutcome{}
}

func (p *programPair) define(t *testing.T, setMode, create string) programOutcome {
	p.both(t, setMode)
	if _, err := p.admins[0].Exec(t.Context(), create); err != nil {
		return programOutcome{invalid: messageOf(err)}
	}
	_, err := p.admins[1].Exec(t.Context(), create)
	switch {
	case isProgramRefusal(err):
		return programOutcome{refusal: messageOf(err)}
	case err != nil:
		return programOutcome{kind: "outcome of CREATE", want: "ok\n", got: messageOf(err)}
	}
	return programOutcome{}
}

func isProgramRefusal(err error) bool {
	has := func(code errcode.Code) bool { return strings.Contains(messageOf(err), code.String()) }
	isPlain := errno.Is(err, errno.NotSupportedYet) && strings.Contains(messageOf(err), "PLR")
	// A refusal that a handler would have caught rolls the client's transaction back.
	hasEndedTxn := has(errcode.TxnRolledBack) && has(errcode.Unsupported)
	// A transaction that has written a temporary table cannot always commit on several shards.
	return isPlain || hasEndedTxn || has(errcode.NotReplayable)
}

// messageOf returns the message of an error, including any values of rows.
func messageOf(err error) string {
	if e, ok := errors.AsType[*wire.MySQLError](err); ok {
		return e.Message
	}
	return fmt.Sprint(err)
}

func (p *programPair) step(t *testing.T, sessions [2]*client.Conn, line string) programOutcome {
	got, gotErr := programResponse(t, sessions[1], line)
	if isProgramRefusal(gotErr) {
		// As after any error, the earlier statements of a procedure keep their effects.
		if strings.HasPrefix(strings.TrimPrefix(line, script.Prepared), "CALL ") {
			return programOutcome{refusal: messageOf(gotErr)}
		}
		if o := compareQueries(t, sessions, p.schema.Contents); o.kind != "" {
			o.kind += " after a refusal"
			return o
		}
		return programOutcome{refusal: messageOf(gotErr)}
	}
	want, wantErr := programResponse(t, sessions[0], line)
	// After a write that has failed or omitted a NOT NULL column, MySQL's cached table can still
	// mark that column as NULL. It would then reject valid rows, of any session.
	if !p.schema.IsMariaDB {
		mustExec(t, p.admins[0], "FLUSH LOCAL TABLES "+strings.Join(p.schema.Tables, ", "))
	}
	// MariaDB's count for a CALL includes the rows of each call of a function, of which a server's
	// plan decides the number.
	if p.hasMariaDBFunction && strings.Contains(line, "CALL ") {
		got, want = affectedRE.ReplaceAllString(got, ""), affectedRE.ReplaceAllString(want, "")
	}
	if got != want {
		kind := "response"
		if wantErr != nil || gotErr != nil {
			kind = fmt.Sprintf("outcome %s instead of %s", errorNumber(gotErr), errorNumber(wantErr))
		}
		return programOutcome{kind: kind, want: fmt.Sprintln(want, messageOf(wantErr)),
			got: fmt.Sprintln(got, messageOf(gotErr))}
	}
	if strings.HasPrefix(line, "SET sql_mode") || line == "BEGIN" {
		return programOutcome{}
	}
	return compareQueries(t, sessions, append(slices.Clip(p.schema.Contents), storedgen.Variables))
}

func errorNumber(err error) string {
	if err == nil {
		return "ok"
	}
	return strings.Fields(formatError(err))[1]
}

func compareQueries(t *testing.T, sessions [2]*client.Conn, queries []string) programOutcome {
	for _, query := range queries {
		want, _ := programResponse(t, sessions[0], query)
		if got, _ := programResponse(t, sessions[1], query); got != want {
			return programOutcome{kind: "result of " + query, want: want, got: got}
		}
	}
	return programOutcome{}
}

// programResponse is like runLine, but leaves out what may differ: generated IDs, the number of
// warnings, and the rows that a result has before its error.
func programResponse(t *testing.T, c *client.Conn, line string) (response string, err error) {
	var rows *client.Rows
	if sql, isPrepared := strings.CutPrefix(line, script.Prepared); isPrepared {
		var stmt *client.Stmt
		if stmt, err = c.Prepare(t.Context(), sql); err == nil {
			defer stmt.Close(t.Context())
			rows, err = stmt.Execute(t.Context())
		}
	} else {
		rows, err = c.Query(t.Context(), line)
	}
	for hasResult := err == nil; hasResult; hasResult = rows.NextResult() {
		var result strings.Builder
		for _, column := range rows.Columns() {
			result.WriteString(column.Name + "|")
		}
		for rows.Next() {
			result.WriteString("\n")
			for _, v := range rows.Values() {
				if v == nil {
					result.WriteString("NULL|")
				} else {
					fmt.Fprintf(&result, "%q|", v)
				}
			}
		}
		if rows.Err() == nil {
			response += fmt.Sprintf("%s\naffected %d\n", &result, rows.OK().Affected)
		}
	}
	if err == nil {
		err = rows.Close()
	}
	if err != nil {
		return response + formatError(err), err
	}
	return response + fmt.Sprintf("status %x\n", c.Status()&comparedStatusFlags), nil
}
