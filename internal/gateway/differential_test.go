package gateway

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// TestDifferential runs the scripts in testdata/differential directly on a server and through the
// gateway. The responses must match in rows, column names, errors, affected rows, insert IDs,
// warning counts and the status flags that clients depend on. Each line is a statement or starts
// with a directive:
//
//	#            a comment
//	@mysql       MySQL only; @mariadb: MariaDB only
//	@loose       compare only success or failure; the responses differ by design
//	@conn NAME   send the following lines on this connection
//	@reset, @ping, @init DB, @change DB, @option N, @fields TABLE   protocol commands
//	@exec SQL    run as a prepared statement without parameters
//	@bag SQL     ignore the row order
//	@discards    the source of an import has no trash, so expect one more warning there
//
// The scripts in testdata/differential use the unsharded keyspace main. Those in
// testdata/differential/sharded use shop, which has two shards. TestUnshardedTables runs those in
// testdata/differential/home.
func TestDifferential(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.keepPlacements(t)
		// Database main on the second server is unused and can be the reference. shop needs a
		// dedicated reference server.
		b.runScripts(t, "testdata/differential/*.sql", b.servers[1].Addr, "main")
		dedicated := borrowServer(t, flavor)
		d := connect(t, dedicated.Addr, "")
		mustExec(t, d, "CREATE DATABASE shop")
		mustExec(t, d, "CREATE DATABASE main")
		b.runScripts(t, "testdata/differential/sharded/*.sql", dedicated.Addr, "shop")
		t.Run("undone statements", b.undoneStatements)
		t.Run("db name", func(t *testing.T) { b.databaseName(t, dedicated.Addr) })
	})
}

// runScripts runs the scripts that match pattern in database db, on the server at addr and through
// the gateway.
func (b *fixture) runScripts(t *testing.T, pattern, addr, db string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts at %s: %v", pattern, err)
	}
	for _, f := range files {
		t.Run(db+" "+strings.TrimSuffix(filepath.Base(f), ".sql"), func(t *testing.T) { b.runScript(t, f, addr, db) })
	}
}

// placementClauseRE matches what a gateway adds to SHOW CREATE TABLE. TestJournaledDDL checks it.
var placementClauseRE = regexp.MustCompile(` /\*!999999 SHARD BY .*? \*/`)

// scriptTarget is where a script runs: the reference server or the gateway.
type scriptTarget struct {
	addr, db string
	conns    map[string]*client.Conn
}

func (s *scriptTarget) conn(t *testing.T, name string) *client.Conn {
	t.Helper()
	if c := s.conns[name]; c != nil {
		return c
	}
	c := connect(t, s.addr, s.db)
	s.conns[name] = c
	return c
}

func connect(t *testing.T, addr, db string) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{
		Addr: addr, User: "root", Database: db, MultiStatements: true, DeprecateEOF: true,
	})
	if err != nil {
		t.Fatalf("connect to %s: %v", addr, err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// runScript runs one script on the reference server at addr and through the gateway.
func (b *fixture) runScript(t *testing.T, file, addr, db string) {
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	plain := &scriptTarget{addr: addr, db: db, conns: map[string]*client.Conn{}}
	gw := &scriptTarget{addr: b.addr, db: db, conns: map[string]*client.Conn{}}
	name := "a"
	sc := bufio.NewScanner(f)
	for n := 1; sc.Scan(); n++ {
		line := strings.TrimSpace(sc.Text())
		verb, rest, _ := strings.Cut(line, " ")
		loose, unordered := false, false
		if verb == "@mysql" || verb == "@mariadb" {
			if verb[1:] != b.flavor {
				continue
			}
			line = rest
			verb, rest, _ = strings.Cut(line, " ")
		}
		if verb == "@loose" {
			loose, line = true, rest
			verb, rest, _ = strings.Cut(line, " ")
		}
		discards := verb == "@discards"
		if discards {
			line = rest
		}
		if verb == "@bag" {
			unordered, line = true, rest
			verb, rest, _ = strings.Cut(line, " ")
		}
		switch {
		case line == "" || line[0] == '#':
			continue
		case verb == "@conn":
			name = rest
			continue
		}
		want := runLine(plain.conn(t, name), line)
		got := runLine(gw.conn(t, name), line)
		if discards && b.gw.targets.Current().SourceDatabase(db) != nil {
			want = strings.Replace(want, "warnings 0", "warnings 1", 1)
		}
		if loose {
			want, got = outcome(want), outcome(got)
		}
		if db == "shop" { // each shard generates its own warnings
			want, got = warningCountRE.ReplaceAllString(want, "warnings some"),
				warningCountRE.ReplaceAllString(got, "warnings some")
			got = placementClauseRE.ReplaceAllString(got, "")
		}
		if unordered {
			want, got = sortLines(want), sortLines(got)
		}
		if got != want {
			t.Errorf("%s:%d: %s\n--- server response:\n%s--- gateway response:\n%s", file, n, line, want, got)
		}
		for _, s := range []*scriptTarget{plain, gw} {
			if s.conns[name].Broken() {
				delete(s.conns, name)
			}
		}
	}
	if err := sc.Err(); err != nil {
		t.Fatal(err)
	}
}

var warningCountRE = regexp.MustCompile(`warnings [1-9][0-9]*`)

// sortLines sorts the lines of a response.
func sortLines(answer string) string {
	lines := strings.SplitAfter(answer, "\n")
	slices.Sort(lines)
	return strings.Join(lines, "")
}

func outcome(answer string) string {
	if strings.HasPrefix(answer, "error") {
		return "error\n"
	}
	return "ok\n"
}

// comparedStatusFlags are the status flags that clients depend on.
const comparedStatusFlags = wire.StatusInTrans | wire.StatusAutocommit | wire.StatusNoBackslashEscapes

// runLine sends one script line and returns the full response as text.
func runLine(c *client.Conn, line string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	verb, rest, _ := strings.Cut(line, " ")
	plain := func(err error) string {
		if err != nil {
			return formatError(err)
		}
		return fmt.Sprintf("ok status %x\n", c.Status()&comparedStatusFlags)
	}
	switch verb {
	case "@reset":
		return plain(c.ResetConnection(ctx))
	case "@ping":
		return plain(c.Ping(ctx))
	case "@init":
		return plain(c.InitDB(ctx, rest))
	case "@change":
		return plain(c.ChangeUser(ctx, "root", "", rest))
	case "@option":
		return plain(c.SetOption(ctx, uint16(rest[0]-'0')))
	case "@fields":
		cols, err := c.FieldList(ctx, rest, "")
		var b strings.Builder
		for _, col := range cols {
			fmt.Fprintf(&b, "%s type %d\n", col.Name, col.Type)
		}
		return b.String() + plain(err)
	case "@exec":
		st, err := c.Prepare(ctx, rest)
		if err != nil {
			return formatError(err)
		}
		rows, err := st.Execute(ctx)
		if err != nil {
			return formatError(err)
		}
		out := formatResults(rows)
		if err := st.Close(ctx); err != nil {
			return out + formatError(err)
		}
		return out
	}
	rows, err := c.Query(ctx, line)
	if err != nil {
		return formatError(err)
	}
	return formatResults(rows)
}

func formatError(err error) string {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		return fmt.Sprintf("error %d %s\n", my.Errno, my.State)
	}
	return "error: connection lost\n"
}

func formatResults(rows *client.Rows) string {
	var b strings.Builder
	for {
		cols := rows.Columns()
		for i, c := range cols {
			if i > 0 {
				b.WriteByte('|')
			}
			b.WriteString(c.Name)
		}
		if len(cols) > 0 {
			b.WriteByte('\n')
		}
		n := 0
		for rows.Next() {
			for i, v := range rows.Values() {
				if i > 0 {
					b.WriteByte('|')
				}
				if v == nil {
					b.WriteString("NULL")
				} else {
					fmt.Fprintf(&b, "%q", v)
				}
			}
			b.WriteByte('\n')
			n++
		}
		if err := rows.Err(); err != nil {
			b.WriteString(formatError(err))
			break
		}
		ok := rows.OK()
		fmt.Fprintf(&b, "ok rows %d affected %d id %d warnings %d status %x info %q\n",
			n, ok.Affected, ok.InsertID, ok.Warnings, ok.Status&(comparedStatusFlags|wire.StatusMoreResults), ok.Info)
		if !rows.NextResult() {
			if err := rows.Err(); err != nil {
				b.WriteString(formatError(err))
			}
			break
		}
	}
	if err := rows.Close(); err != nil {
		return b.String()
	}
	return b.String()
}
