package spec_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

const example = `server_version: 8.0
backups:
  url: s3://bucket/shop
  schedule: 0 3 * * *
  keep_for: 14d
keyspaces:
  - name: shop
    shards: 4
    replicas: 0
  - name: logs
    shards: [-08, 08-]
`

func TestParse(t *testing.T) {
	s, err := spec.Parse(example)
	if err != nil {
		t.Fatal(err)
	}
	shop, logs := s.Keyspace("shop"), s.Keyspace("logs")
	if !slices.Equal(shop.Shards.Ranges, []string{"-40", "40-80", "80-c0", "c0-"}) || logs.Shards.Ranges[0] != "-08" {
		t.Errorf("shards %v and %v", shop.Shards, logs.Shards)
	}
	if !strings.Contains(s.Document(), "shards: 4\n") || logs.IsIncremental() {
		t.Errorf("a number and a list are confused in\n%s", s.Document())
	}
	if shop.ReplicaCount() != 0 || logs.ReplicaCount() != 2 {
		t.Errorf("%d and %d replicas", shop.ReplicaCount(), logs.ReplicaCount())
	}
	if s.ServerVersion != "8.0" || s.Backups.KeepFor.Or(0) != 14*24*time.Hour {
		t.Errorf("parsed %+v", s)
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ old, replacement, want string }{
		{"shards: 4", "shard: 4", "line 8: keyspaces[0].shard: unknown key"},
		{"    shards: 4\n", "", "line 7: keyspaces[0].shards: keyspace shop needs"},
		{"shards: 4", "shards: 0", "line 8: keyspaces[0].shards: must be a number"},
		{"shards: 4", "shards: 2.5", "line 8: keyspaces[0].shards: must be a number"},
		{"replicas: 0", "replicas:", "line 9: keyspaces[0].replicas: the value is missing"},
		{"replicas: 0", "shards: 2", "line 9: keyspaces[0].shards: the key is already on line 8"},
		{"replicas: 0", "durability: full", "line 9: keyspaces[0].durability"},
		{"replicas: 0", "layout: odd", "line 9: keyspaces[0].layout: must be"},
		{"08-]", "08-]\n    layout: even", "line 12: keyspaces[1].layout: has no effect"},
		{"08-]", "10-]", "line 11: keyspaces[1].shards"},
		{"logs", "shop", "line 10: keyspaces[1].name: keyspace shop is defined twice"},
		{"8.0", "8.0.33", "line 1: server_version"},
		{"server_version: 8.0", "server_options: [loose-binlog-ignore-db=blog]", "remove binlog_ignore_db"},
		{"server_version: 8.0", "server_options: [skip-grant-tables]", "must be OFF"},
		{"server_version: 8.0", `server_options: ["sql-mode = 'TRADITIONAL,ANSI'"]`, "must not have or imply"},
		{"server_version: 8.0", "server_options: [transaction-isolation=READ-UNCOMMITTED]", "or higher"},
		{"server_version: 8.0", "server_options: [binlog-rows-query-log-events = 0]", "options[0]"},
		{"server_version: 8.0", "server_options: [loose_innodb_native_foreign_keys = OFF]", "options[0]"},
		{"server_version: 8.0", "server_options: [log_slave_updates = OFF]", "options[0]"},
		{"server_version: 8.0", "server_options: [binlog_format = row, binlog_row_image = MINIMAL]", "options[1]"},
		{"server_version: 8.0", "server_options: [keyring_dir = keys]", "absolute path"},
		{"server_version: 8.0", "server_options: [default_table_encryption = OFF]", "if keyring_dir is set"},
		{"server_version: 8.0", "server_options: [binlog_encryption = ON]", "agents read binlog files"},
		{"server_version: 8.0", "server_options: [table_encryption_privilege_check]", "must be OFF"},
		{"server_version: 8.0", "server_options: ['!include /x']", "line 1: server_options[0]"},
		{"server_version: 8.0", "primary_cells: [a]", "line 1: primary_cells[0]: cell a would have no tablets"},
		{"server_version: 8.0", "cells: [a]\nprimary_cells: [a, b]", "line 2: primary_cells[1]: cell b would"},
		{"server_version: 8.0", "cells: [a]\nprimary_cells: [a, a]", "line 2: primary_cells[1]: cell a is listed"},
		{"server_version: 8.0", "gateways: 0", "line 1: gateways"},
		{"server_version: 8.0", "cutover: window", "line 1: cutover: needs the key cutover_window"},
		{"s3://", "s3://key:secret@", "line 3: backups.url: must not contain credentials"},
		{"0 3", "0 33", "line 4: backups.schedule"},
		{"14d", "14", "line 5: backups.keep_for"},
		{"keyspaces:", "---\nkeyspaces:", "line 6: a second YAML document"},
		{"    replicas", "      replicas", "line 9"},
	} {
		_, err := spec.Parse(strings.Replace(example, c.old, c.replacement, 1))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %q", c.replacement, err, c.want)
		}
	}
}

func TestWindowSpansMidnight(t *testing.T) {
	for at, want := range map[string]bool{ // 2027-01-02 is a Saturday
		"2027-01-02T00:30:00Z": false, "2027-01-02T22:59:59Z": false, "2027-01-02T23:00:00Z": true,
		"2027-01-03T01:59:00+01:00": true, "2027-01-03T01:00:00Z": false, "2027-01-03T23:30:00Z": false,
	} {
		now, _ := time.Parse(time.RFC3339, at)
		if got := spec.Window("Wed, Sat 23:00-01:00").Contains(now); got != want {
			t.Errorf("%s: open = %v", at, got)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(example)
	f.Add("cutover_window: Sat 01:00-02:00\nkeyspaces: &a [{name: a, shards: *a}]")
	f.Fuzz(func(t *testing.T, document string) {
		s, err := spec.Parse(document)
		if err != nil || len(s.Document()) > spec.MaxBytes {
			return
		}
		if again, err := spec.Parse(s.Document()); err != nil || again.Document() != s.Document() {
			t.Errorf("%q does not survive a round trip: %v", s.Document(), err)
		}
	})
}
