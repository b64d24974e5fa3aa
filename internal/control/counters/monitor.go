package counters

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// interval is the time between readings for the metric. A reading opens every table, so a slow
	// one is followed by costFactor times its duration.
	interval, costFactor = 10 * time.Minute, 100
	readTimeout          = 5 * time.Minute
	// ownershipInterval is how often Run looks for new keyspaces.
	ownershipInterval = 3 * time.Second
	// pageRows is the number of rows in one response of an agent.
	pageRows = 10_000

	userTables = "TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema', '_pelorus') " +
		"AND TABLE_NAME NOT REGEXP '" + reserved.GeneratedTablePattern + "'"
	// nextSQL leaves out the counters that are far from the limit even of a TINYINT.
	nextSQL = "SELECT TABLE_SCHEMA, TABLE_NAME, AUTO_INCREMENT FROM information_schema.TABLES WHERE " + userTables +
		" AND AUTO_INCREMENT > 50 ORDER BY 1, 2"
)

// columnsSQL selects the columns that may take values from a counter. named has SQL literals.
func columnsSQL(named []string) string {
	return `SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, EXTRA LIKE '%auto_increment%',
		~0 >> (CASE DATA_TYPE WHEN 'tinyint' THEN 56 WHEN 'smallint' THEN 48 WHEN 'mediumint' THEN 40
			WHEN 'int' THEN 32 ELSE 0 END + (COLUMN_TYPE NOT LIKE '%unsigned%'))
		FROM information_schema.COLUMNS WHERE ` + userTables + `
		AND DATA_TYPE IN ('tinyint', 'smallint', 'mediumint', 'int', 'bigint')
		AND (EXTRA LIKE '%auto_increment%' OR LOWER(COLUMN_NAME) LIKE '%_id' AND DATA_TYPE <> 'bigint'
			OR COLUMN_NAME IN (` + strings.Join(append(named, "''"), ", ") + `)) ORDER BY 1, 2, 3`
}

// Monitor reads the counters of a cluster. It is safe for concurrent use.
type Monitor struct {
	schemas schema.Client
	fullest *prometheus.GaugeVec
}

// New returns a Monitor. Its metric stays current only while Run runs.
func New(schemas schema.Client) *Monitor {
	return &Monitor{schemas: schemas, fullest: prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "pelorus_control_counter_used_ratio",
		Help: "Largest share of a column's range that a counter of the keyspace has used.",
	}, []string{"keyspace"})}
}

// Collector returns the metric.
func (m *Monitor) Collector() prometheus.Collector { return m.fullest }

// Run reads the keyspaces for whose keys owns returns true, until ctx is done.
func (m *Monitor) Run(ctx context.Context, keyspaces func() map[string]*topo.KeyspaceView, owns func(string) bool) {
	due := map[string]time.Time{}
	for retry.Sleep(ctx, ownershipInterval) == nil {
		views := keyspaces()
		for name := range due {
			if views[name] == nil {
				delete(due, name)
				m.fullest.DeleteLabelValues(name)
			}
		}
		for name, view := range views {
			if !owns("counters of " + name) {
				due[name] = time.Time{}
				m.fullest.DeleteLabelValues(name) // it would never be updated
				continue
			}
			began := time.Now()
			if began.Before(due[name]) {
				continue
			}
			if primaries := servingPrimaries(view); len(primaries) > 0 {
				limited, cancel := context.WithTimeout(ctx, readTimeout)
				_, wasRead := m.Read(limited, primaries)[name]
				cancel()
				delay := costFactor * time.Since(began)
				if wasRead {
					delay = max(delay, interval)
				}
				due[name] = time.Now().Add(delay)
			}
		}
	}
}

func servingPrimaries(view *topo.KeyspaceView) (primaries []*topov1.Tablet) {
	for _, t := range view.Tablets {
		if shard := view.Shards[t.GetShard()]; shard.GetServing() && shard.GetPrimary() == t.GetAlias() {
			primaries = append(primaries, t)
		}
	}
	return primaries
}

// Read returns the columns of the primaries' keyspaces, the fullest first, and updates the metric.
// It leaves out what it cannot read, because other checks report a shard that does not respond.
func (m *Monitor) Read(ctx context.Context, primaries []*topov1.Tablet) map[string][]Usage {
	surveys := map[string]*survey{}
	for _, t := range primaries {
		surveys[t.GetKeyspace()] = &survey{
			columns: map[column]bool{}, next: map[table]uint64{}, sequences: map[table]sequence{},
			records: map[string]string{},
		}
	}
	columns := columnsSQL(m.readSequences(ctx, surveys))
	var mu sync.Mutex
	answered := map[string]*survey{}
	fanout.Do(fanout.Shards, primaries, func(_ int, t *topov1.Tablet) {
		s := surveys[t.GetKeyspace()]
		records, recordsErr := m.query(ctx, t, autoinc.RecordsSQL)
		defined, columnsErr := m.query(ctx, t, columns)
		next, nextErr := m.query(ctx, t, nextSQL)
		if cmp.Or(recordsErr, columnsErr, nextErr) != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		answered[t.GetKeyspace()] = s
		for _, r := range records {
			s.records[r[0]] = r[1]
		}
		for _, r := range defined {
			if largest, err := strconv.ParseUint(r[4], 10, 64); err == nil {
				s.columns[column{table{r[0], r[1]}, r[2], largest, r[3] == "1"}] = true
			}
		}
		for _, r := range next {
			if n, err := strconv.ParseUint(r[2], 10, 64); err == nil {
				s.next[table{r[0], r[1]}] = max(s.next[table{r[0], r[1]}], n)
			}
		}
	})
	usage := map[string][]Usage{}
	for keyspace, s := range answered {
		usage[keyspace] = s.usage()
		share := 0.0
		if len(usage[keyspace]) > 0 {
			share = usage[keyspace][0].share()
		}
		m.fullest.WithLabelValues(keyspace).Set(share)
	}
	return usage
}

// readSequences adds the sequences to the surveys, and returns the names of their columns as SQL
// literals.
func (m *Monitor) readSequences(ctx context.Context, surveys map[string]*survey) (columns []string) {
	if len(surveys) == 0 {
		return nil
	}
	vschemas, err := m.schemas.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil
	}
	for _, db := range vschemas.Databases() {
		s := surveys[cmp.Or(db.Keyspace, db.Name)]
		for _, t := range db.Tables() {
			if s == nil || t.AutoIncrement == nil || t.AutoIncrement.Sequence == nil {
				continue
			}
			stored, err := m.schemas.Topo.Database(ctx, db.Name)
			if err != nil {
				continue
			}
			if next, err := m.readSequence(ctx, t.AutoIncrement.Sequence); err == nil {
				s.sequences[table{stored.DBName, t.Name}] = sequence{t.AutoIncrement.Column, next}
				columns = append(columns, value.String(t.AutoIncrement.Column))
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(columns)))
}

func (m *Monitor) readSequence(ctx context.Context, t *vschema.Table) (uint64, error) {
	stored, err := m.schemas.Topo.Database(ctx, t.Database.Name)
	if err != nil {
		return 0, err
	}
	for _, shard := range t.Database.Shards {
		if !shard.Range.Contains(t.KeyspaceID()) {
			continue
		}
		p, err := shards.FindPrimary(ctx, m.schemas.Topo, stored.Keyspace, shard.Name)
		if err != nil {
			return 0, err
		}
		values, err := m.schemas.ReadColumn(ctx, *p, stored.DBName,
			"SELECT next_id FROM "+value.Ident(t.Name)+" WHERE id = 0", true)
		if err != nil || len(values) == 0 {
			return 0, err
		}
		return strconv.ParseUint(values[0], 10, 64)
	}
	return 0, fmt.Errorf("no shard serves the sequence %s", t)
}

// query returns the rows of a sorted query.
func (m *Monitor) query(ctx context.Context, t *topov1.Tablet, sql string) (rows [][]string, _ error) {
	for {
		res, err := m.schemas.Agents.Agent(t).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: new(fmt.Sprintf("%s LIMIT %d, %d", sql, len(rows), pageRows)), MaxRows: new(uint32(pageRows)),
			CurrentStatistics: new(true),
		}))
		if err != nil {
			return nil, err
		}
		for _, r := range res.Msg.GetRows() {
			var fields []string
			for _, v := range r.GetValues() {
				fields = append(fields, string(v.GetText()))
			}
			rows = append(rows, fields)
		}
		if len(res.Msg.GetRows()) < pageRows {
			return rows, nil
		}
	}
}
