package schematrack

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	sessionSQL = "SET sql_mode = '', autocommit = 1, lock_wait_timeout = 1, sql_select_limit = 18446744073709551615, " +
		"sql_big_selects = 1 /*!80003 , information_schema_stats_expiry = 0 */"

	probeTimeout = 10 * time.Second
	loadTimeout  = 5 * time.Minute
	// fullReloadInterval limits the effect of a change that the counters did not reveal.
	fullReloadInterval = 15 * time.Minute
	// estimateInterval is the minimum time between two reads of all row estimates.
	estimateInterval = 5 * time.Second
)

// server is a connection and the schema that was read through it.
type server struct {
	conn   *client.Conn
	pool   *pool.Pool
	shared func() *catalog.Keyspace // the published definitions, reused to save memory
	schema *catalog.Shard           // replaced on change, never modified

	seen         counters         // the statements that schema accounts for
	running      []string         // DDL that is counted in seen but had not finished
	created      map[string]int64 // creation times from the last listing
	listedAt     int64            // the server's Unix time before that listing
	unreadable   []string         // tables that the server could not open
	loadedAt     time.Time
	nextEstimate time.Time
}

func (s *server) query(ctx context.Context, sql string, row func([]string)) error {
	rows, err := s.conn.Query(ctx, sql)
	if err != nil {
		return err
	}
	var fields []string
	for rows.Next() {
		fields = fields[:0]
		for _, v := range rows.Values() {
			fields = append(fields, string(v))
		}
		row(fields)
	}
	return rows.Close()
}

// update does the work of one round. After an error, the server must not be used again.
func (s *server) update(ctx context.Context, w work) error {
	if !w.check && !w.poll && !w.announced() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	r := infoschema.Reader{
		DBName: s.schema.DBName, Query: func(sql string, row func([]string)) error { return s.query(ctx, sql, row) },
	}
	now, err := s.readCounters(ctx)
	if err != nil {
		return err
	}
	// Announced statements must not count as unannounced changes. The limit keeps a statement that
	// this server has not counted from hiding a later one.
	s.seen.creates = min(s.seen.creates+w.expected.creates, now.creates)
	s.seen.alters = min(s.seen.alters+w.expected.alters, now.alters)
	if w.poll {
		w.all = w.all || time.Since(s.loadedAt) > fullReloadInterval
		w.names = append(w.names, s.unreadable...)
	}
	if w.check || w.poll || w.all {
		if err := s.detect(ctx, r, now, &w); err != nil {
			return err
		}
	}
	if err := s.reload(r, w); err != nil {
		return err
	}
	if began := time.Now(); w.poll && now.writes != s.seen.writes && began.After(s.nextEstimate) {
		s.refreshEstimates(r)
		s.seen.writes, s.nextEstimate = now.writes, began.Add(max(estimateInterval, 200*time.Since(began)))
	}
	return nil
}

func (s *server) readCounters(ctx context.Context) (c counters, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err = s.query(ctx, `SHOW GLOBAL STATUS LIKE 'Com\_%'`, func(f []string) {
		if n, err := strconv.ParseUint(f[len(f)-1], 10, 64); err == nil {
			c.add(f[0], n)
		}
	})
	if err != nil {
		return c, fmt.Errorf("read the statement counters: %w", err)
	}
	return c, nil
}

// isDDL reports whether a statement from the process list, which may be cut off, changes a
// definition that other sessions see.
func isDDL(text string, mariaDB bool) bool {
	words := parse.Lexemes([]byte(text), parse.Mode{MariaDB: mariaDB, Version: parse.AnyVersion})
	if words.Accept("SET", "STATEMENT") {
		words.Through("FOR")
	}
	if !words.Is("ALTER", "CREATE", "DROP", "RENAME") {
		return false
	}
	words.Next()
	words.Accept("OR", "REPLACE")
	return !words.Is("TEMPORARY")
}

// detect adds unannounced changes to w. A server counts a statement when it starts, so detect also
// remembers the DDL in the process list and reloads when it ends.
func (s *server) detect(ctx context.Context, r infoschema.Reader, now counters, w *work) error {
	counted := w.all || now.creates != s.seen.creates || now.alters != s.seen.alters
	if !counted && len(s.running) == 0 {
		return nil
	}
	var running []string
	var clock int64
	err := s.query(ctx, "SELECT UNIX_TIMESTAMP(), ID, LEFT(INFO, 4096) FROM information_schema.PROCESSLIST "+
		"WHERE INFO IS NOT NULL", func(f []string) {
		clock, _ = strconv.ParseInt(f[0], 10, 64) // 0 makes all tables look recent
		key := f[1] + " " + f[2]
		if isDDL(f[2], s.conn.IsMariaDB()) && (counted || slices.Contains(s.running, key)) {
			running = append(running, key)
		}
	})
	if err != nil {
		return fmt.Errorf("read the process list: %w", err)
	}
	ended := slices.ContainsFunc(s.running, func(key string) bool { return !slices.Contains(running, key) })
	// A listing reveals created and dropped tables, but nothing tells what other DDL has changed.
	w.all = w.all || ended || now.alters != s.seen.alters
	s.running, s.seen.creates, s.seen.alters = running, now.creates, now.alters
	if !counted && !ended {
		return nil
	}
	created, err := r.CreationTimes()
	if err != nil {
		return err
	}
	for name, at := range created {
		// Times are in seconds, so a table as recent as the last listing may have been replaced.
		if s.schema.Tables[name] == nil || at != s.created[name] || at >= s.listedAt-1 {
			w.names = append(w.names, name)
		}
	}
	for name := range s.schema.Tables {
		if _, exists := created[name]; !exists {
			w.names = append(w.names, name)
		}
	}
	s.created, s.listedAt = created, clock
	return nil
}

// reload reads the objects that w names. It replaces s.schema only if something differs.
func (s *server) reload(r infoschema.Reader, w work) (err error) {
	if !w.announced() {
		return nil
	}
	names := w.names
	if !w.all && len(names) <= maxNames {
		names = withDependents(s.schema, names)
	}
	next := new(*s.schema)
	tables := map[string]*catalog.Table{}
	if w.all || len(names) > maxNames {
		names, s.unreadable, s.loadedAt = nil, nil, time.Now()
		next, err = r.Shard(s.schema.Name)
	} else {
		tables = maps.Clone(s.schema.Tables)
		for _, name := range names {
			delete(tables, name)
		}
		s.unreadable = slices.DeleteFunc(s.unreadable, func(name string) bool { return slices.Contains(names, name) })
		if next.Tables, err = r.Tables(next.Flavor, names); err == nil && w.routines {
			next.Routines, err = r.Routines()
		}
	}
	if err != nil {
		return err
	}
	var estimates map[string]int64
	if len(next.Tables) > 0 {
		estimates, _ = r.RowEstimates(names) // plans are correct without them
	}
	shared := s.shared()
	for name, t := range next.Tables {
		old := s.schema.Tables[name]
		switch other := shared.Table(name); {
		// The server could not open the table. The old definition stays, and polls try again.
		case t.View == nil && len(t.Columns) == 0:
			s.unreadable, t = append(s.unreadable, name), old
		// The same pointer shows below that nothing has changed, so cached plans stay valid.
		case old != nil && old.SameDefinition(t):
			t = old
		case other != nil && other.SameDefinition(t):
			t.Columns, t.Indexes = other.Columns, other.Indexes
		}
		if t != nil {
			tables[name] = withEstimate(t, estimates)
		}
	}
	if next.Tables = tables; !maps.Equal(tables, s.schema.Tables) ||
		!reflect.DeepEqual(next.Routines, s.schema.Routines) || !reflect.DeepEqual(next.Database, s.schema.Database) {
		s.schema = next
	}
	return nil
}

func (s *server) refreshEstimates(r infoschema.Reader) {
	estimates, _ := r.RowEstimates(nil) // plans are correct without them
	next := *s.schema
	next.Tables = make(map[string]*catalog.Table, len(s.schema.Tables))
	for name, t := range s.schema.Tables {
		next.Tables[name] = withEstimate(t, estimates)
	}
	if !maps.Equal(next.Tables, s.schema.Tables) {
		s.schema = &next
	}
}

// withEstimate returns t with its new row estimate. It ignores small changes, because each new
// catalog empties the plan cache.
func withEstimate(t *catalog.Table, estimates map[string]int64) *catalog.Table {
	const noise = 100
	rows, ok := estimates[t.Name]
	similar := max(rows, t.Rows) <= 2*min(rows, t.Rows)+noise
	firstEstimate := t.Rows == 0 && rows != 0 // 0 may mean unknown
	if !ok || similar && !firstEstimate {
		return t
	}
	changed := *t
	changed.Rows = rows
	return &changed
}
