// Package activity samples what a server's sessions are waiting for. Gateways and control nodes use
// it to find out whether commits complete, without asking the server's agent.
package activity

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Wait is what a running statement is waiting for.
type Wait uint8

// Waits, ordered so that the highest in a sample is the most likely cause of the others.
const (
	Running    Wait = iota // nothing that the process list shows, which includes row locks
	TableLock              // a lock that does not block all commits
	Commit                 // the disk, or its turn in a group commit
	GlobalLock             // FLUSH TABLES WITH READ LOCK or a backup stage that blocks commits
	Ack                    // a semi-sync ACK
)

// String returns a phrase that completes "waiting for".
func (w Wait) String() string {
	return [...]string{
		"nothing", "a table lock", "the disk or the binlog", "a global read lock or backup lock", "a semi-sync ACK",
	}[w]
}

// Sample is the activity of a server at one moment.
type Sample struct {
	// ReadOnly is true if read_only or offline_mode keeps applications from writing.
	ReadOnly bool
	// Position is the server's GTID position. It changes with each commit.
	Position string
	// Statements holds the running statements by connection ID.
	Statements map[uint32]Wait
	// Replicas is the number of binlog dump threads, without the one by which the agent records
	// cascades. That one is always there, and has the sidecar database as its default.
	Replicas int
	// CommitWait is the highest wait of any pending commit, or Running if there is none. CommitAge
	// is the age of the oldest such statement in whole seconds, including its execution time.
	CommitWait Wait
	CommitAge  time.Duration
}

// Read takes a sample with two statements that do not use the disk. The account needs the PROCESS
// privilege.
func Read(ctx context.Context, c *client.Conn) (Sample, error) {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return Sample{}, fmt.Errorf("sample server activity: %w", err)
	}
	s := Sample{Statements: map[uint32]Wait{}}
	if err := forEachRow(ctx, c, fl.StateQuery(), func(row map[string]string) {
		st := fl.ParseState(row)
		readOnly := st.ReadOnly != nil && *st.ReadOnly
		offline := st.OfflineMode != nil && *st.OfflineMode
		s.ReadOnly = readOnly || offline
		if st.Executed != nil {
			s.Position = *st.Executed
		}
	}); err != nil {
		return Sample{}, fmt.Errorf("read the server state: %w", err)
	}
	if err := forEachRow(ctx, c, processList, func(row map[string]string) { s.add(fl, row) }); err != nil {
		return Sample{}, fmt.Errorf("read the process list: %w", err)
	}
	return s, nil
}

// forEachRow calls f with each row by column name. The map is reused.
func forEachRow(ctx context.Context, c *client.Conn, sql string, f func(map[string]string)) error {
	columns, rows, err := c.QueryAll(ctx, sql)
	if err != nil {
		return err
	}
	named := make(map[string]string, len(columns))
	for _, row := range rows {
		for i, v := range row {
			named[columns[i].Name] = v.String()
		}
		f(named)
	}
	return nil
}

// add adds one row of SHOW PROCESSLIST. It skips idle sessions and replication appliers.
func (s *Sample) add(fl *flavor.Flavor, row map[string]string) {
	id, err := strconv.ParseUint(row["Id"], 10, 32)
	if err != nil || row["Command"] == "Sleep" || row["User"] == "system user" {
		return
	}
	if strings.HasPrefix(row["Command"], "Binlog Dump") {
		if row["db"] != flavor.Sidecar {
			s.Replicas++
		}
		return
	}
	wait := classify(fl, row["State"], row["Info"])
	s.Statements[uint32(id)] = wait
	if seconds, err := strconv.ParseInt(row["Time"], 10, 32); err == nil && wait >= Commit {
		s.CommitWait, s.CommitAge = max(s.CommitWait, wait), max(s.CommitAge, time.Duration(seconds)*time.Second)
	}
}

func classify(fl *flavor.Flavor, state, sql string) Wait {
	verb, _, _ := strings.Cut(sql, " ")
	switch {
	case fl.AwaitsAck(state):
		return Ack
	case fl.IsStuckCommit(state), state == "Waiting for someone to free space", state == "Waiting for disk space":
		return Commit
	case fl.IsWaitingForGlobalLock(state):
		// DDL also waits for backup locks that let transactions commit.
		if slices.Contains([]string{"INSERT", "UPDATE", "DELETE", "REPLACE", "COMMIT"}, strings.ToUpper(verb)) {
			return GlobalLock
		}
		return TableLock
	case strings.HasSuffix(state, "metadata lock"):
		return TableLock
	}
	return Running
}
