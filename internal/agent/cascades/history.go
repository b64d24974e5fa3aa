package cascades

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file remembers the cascading keys of a shard. Without that, a transaction that has no record
// would seem to have cascaded nothing once its key has been dropped, or its tables renamed.

const (
	// keyTable has a Key as JSON in each row. gone_by is NULL while the server has the key, and
	// afterward a position at which it no longer did.
	keyTable = flavor.Sidecar + ".cascading_key"
	// minKeyRetention is how long a key is remembered after that, unless binlogs are kept longer.
	minKeyRetention = 30 * 24 * time.Hour
	// keysPerStatement keeps a statement below a megabyte.
	keysPerStatement = 100
	// Service.readings has at most maxReadings entries, which are at least readingInterval apart.
	maxReadings, readingInterval = 20_000, time.Minute
)

func (s *Service) noteReading(at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.readings); n == 0 || at.Sub(s.readings[n-1]) >= readingInterval {
		s.readings = append(s.readings[max(0, n+1-maxReadings):], at)
	}
}

// KnewAllKeys returns a recent time before limit such that Read knows every cascading key that the
// server had then. It is zero if the agent has only started, or become the primary, since limit.
func (s *Service) KnewAllKeys(limit time.Time) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, _ := slices.BinarySearchFunc(s.readings, limit, time.Time.Compare); i > 0 {
		return s.readings[i-1]
	}
	return time.Time{}
}

// FirstKnewAllKeys is like KnewAllKeys for the earliest such time from limit on.
func (s *Service) FirstKnewAllKeys(limit time.Time) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, _ := slices.BinarySearchFunc(s.readings, limit, time.Time.Compare); i < len(s.readings) {
		return s.readings[i]
	}
	return time.Time{}
}

// rememberKeys brings keyTable up to date. keys has just been read with conn.
func (s *Service) rememberKeys(ctx context.Context, conn *client.Conn, keys []foreignKey) error {
	// Most servers never have a key, and should not pay for this after each DDL statement.
	if len(keys) == 0 && s.remembersNoKeys {
		return nil
	}
	s.remembersNoKeys = false
	// The position follows the reading of the keys, so it has all that a missing one has cascaded.
	position, err := tailer.Position(ctx, conn)
	if err != nil {
		return err
	}
	added := map[string]bool{}
	for _, k := range keys {
		key := Key{ForeignKey: k.ForeignKey, ChildDatabase: k.child.database, ChildTable: k.child.table}
		key.ParentDatabase = k.parent.database
		definition, _ := json.Marshal(key) // cannot fail
		added[string(definition)] = true
	}
	var rows []string
	addRow := func(definition, goneBy string) {
		rows = append(rows, fmt.Sprintf("('%x', x'%x', %s)", sha256.Sum256([]byte(definition)), definition, goneBy))
	}
	if err := conn.EachRow(ctx, "SELECT definition FROM "+keyTable+" WHERE gone_by IS NULL", func(row []string) {
		if !added[row[0]] {
			addRow(row[0], value.String(position.String()))
		}
		delete(added, row[0])
	}); err != nil {
		return fmt.Errorf("read %s: %w", keyTable, err)
	}
	for definition := range added {
		addRow(definition, "NULL")
	}
	if err := s.writeKeys(ctx, rows); err != nil {
		return fmt.Errorf("write to %s: %w", keyTable, err)
	}
	s.remembersNoKeys = len(keys) == 0
	return nil
}

// writeKeys stores rows, which are given as SQL, and removes the expired ones.
func (s *Service) writeKeys(ctx context.Context, rows []string) error {
	if len(rows) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maxRoundTime)
	defer cancel()
	conn, err := s.dialWriter(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	var statements []string
	for some := range slices.Chunk(rows, keysPerStatement) {
		statements = append(statements,
			"REPLACE INTO "+keyTable+" (id, definition, gone_by) VALUES "+strings.Join(some, ", "))
	}
	expire := fmt.Sprintf("DELETE FROM %s WHERE gone_by IS NOT NULL AND created_at < NOW(6) - "+
		"INTERVAL GREATEST(@@GLOBAL.binlog_expire_logs_seconds, %.0f) SECOND", keyTable, minKeyRetention.Seconds())
	return conn.ExecAll(ctx, append(statements, expire)...)
}

// rememberedKeys returns the keys in keyTable that were not known to be gone before a transaction.
func rememberedKeys(ctx context.Context, conn *client.Conn, id tailer.ID) ([]foreignKey, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT definition, gone_by FROM "+keyTable)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", keyTable, err)
	}
	kind := gtid.MySQL
	if conn.IsMariaDB() {
		kind = gtid.MariaDB
	}
	var keys []Key
	for _, row := range rows {
		var key Key
		if err := json.Unmarshal(row[0], &key); err != nil {
			return nil, fmt.Errorf("decode a row of %s: %w", keyTable, err)
		}
		goneBy, err := gtid.Parse(kind, row[1].String())
		if row[1].IsNull() || err != nil || id.In(goneBy) {
			keys = append(keys, key)
		}
	}
	return resolveKeys(keys), nil
}
