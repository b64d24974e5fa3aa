package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// warnLag and failLag are the archive lags at which doctor reports a warning and a failure.
	warnLag, failLag = 15 * time.Second, 5 * time.Minute
	// unscheduledMaxAge is the age at which a backup is stale if its keyspace has no schedule.
	unscheduledMaxAge = 7 * 24 * time.Hour
	// checkTimeout bounds the storage requests of doctor.
	checkTimeout = 5 * time.Second
)

// Findings receives the problems that Check finds.
type Findings interface {
	Add(severity controlv1.Severity, code, scope, message, hint string)
}

const warning, failure = controlv1.Severity_SEVERITY_WARNING, controlv1.Severity_SEVERITY_ERROR

// archiveStatus returns the report of a shard's primary, or the reason why there is none.
func (m *Manager) archiveStatus(s *topov1.Shard) (*tabletv1.ArchiveStatus, error) {
	for _, c := range m.candidates(s.GetKeyspace(), s.GetName()) {
		if c.primary {
			return c.status.GetArchive(), c.checkStorage()
		}
	}
	return nil, errors.New("the shard has no primary")
}

// shardArchives describes the archiving of a keyspace's serving shards.
func (m *Manager) shardArchives(view *topo.KeyspaceView) (out []*controlv1.ShardArchive) {
	for _, s := range servingShards(view) {
		a := &controlv1.ShardArchive{Shard: s.Name}
		status, err := m.archiveStatus(s)
		switch a.Lag = status.GetLag(); {
		case err != nil:
			a.Problem = new(err.Error())
		case status.GetError() != "":
			a.Problem = status.Error
		}
		out = append(out, a)
	}
	return out
}

// stale describes why a keyspace's newest backup is too old, or returns "".
func stale(rec *topov1.Keyspace, s *keyspaceState, now time.Time) string {
	newest := s.newest()
	if newest.Manifest == nil {
		return "the keyspace has no usable backup"
	}
	started := newest.GetStartedAt().AsTime()
	due, overdue := nextBackup(rec.GetBackupSchedule(), newest, now)
	switch age := now.Sub(started).Round(time.Second); {
	case due.IsZero() && age > unscheduledMaxAge:
		return fmt.Sprintf("the newest backup is %s old, and the keyspace has no schedule", age)
	case !due.IsZero() && now.After(overdue):
		return fmt.Sprintf("the newest backup is %s old; the next was due at %s", age, backup.FormatTime(due))
	}
	return ""
}

// Check adds the findings about backups. only selects a keyspace, and "" all.
func (m *Manager) Check(ctx context.Context, f Findings, only string) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	m.mu.Lock()
	storageErr := m.recorderErr
	m.mu.Unlock()
	views := m.Fleet.Keyspaces()
	for _, name := range slices.Sorted(maps.Keys(views)) {
		view := views[name]
		if only != "" && only != name || len(servingShards(view)) == 0 {
			continue
		}
		if m.repo == nil {
			if slices.ContainsFunc(m.candidates(name, ""), func(c candidate) bool { return c.checkStorage() == nil }) {
				f.Add(failure, "backup_storage_missing", name,
					"agents archive binlogs, but this control node has no backup storage",
					"start every control node with the agents' --backup-url")
			}
			continue
		}
		m.checkArchives(f, view)
		if s := m.state(ctx, view, 0); s.err != nil {
			storageErr = s.err
		} else {
			checkBackups(f, view.Record, s)
		}
	}
	if m.repo != nil && !m.repo.Encrypted() {
		f.Add(warning, "backup_not_encrypted", "cluster",
			"readers of the backup storage can see all rows, password hashes and MySQL's replication password",
			"restrict access to the storage, or start a new one with --backup-key-file")
	}
	if storageErr != nil {
		f.Add(failure, "backup_storage_unavailable", "cluster", storageErr.Error(),
			"repair the storage; servers keep their binlogs until they are archived")
	}
}

func (m *Manager) checkArchives(f Findings, view *topo.KeyspaceView) {
	keyspace := view.Record.GetName()
	for _, a := range m.shardArchives(view) {
		lag := a.GetLag().AsDuration().Round(time.Second)
		severity := warning
		if lag >= failLag {
			severity = failure
		}
		if a.Lag != nil && (a.Problem != nil || lag >= warnLag) {
			f.Add(severity, "archive_lag", keyspace+"/"+a.GetShard(),
				strings.TrimSuffix(fmt.Sprintf("the binlog archive is %s behind: %s", lag, a.GetProblem()), ": "),
				"check the storage and the primary's log; binlogs fill its disk until they are archived")
		}
	}
	for _, c := range m.candidates(keyspace, "") {
		if err := c.checkStorage(); err != nil && c.status != nil {
			f.Add(warning, "archive_off", c.GetAlias(), err.Error(),
				"the shard cannot be restored to the times at which this tablet is primary")
		}
	}
}

func checkBackups(f Findings, rec *topov1.Keyspace, s *keyspaceState) {
	keyspace := rec.GetName()
	create := "run: pelorus backup create " + keyspace
	if len(s.unrestorable) > 0 {
		f.Add(failure, "not_restorable", keyspace,
			"no backup leads to the archived binlogs of shards "+strings.Join(s.unrestorable, ", "), create)
	} else if why := stale(rec, s, time.Now()); why != "" {
		f.Add(warning, "backup_stale", keyspace, why,
			create+"; see \"pelorus backup schedule\" and, for failed backups, \"pelorus workflow list\"")
	}
	if lack := backup.DescribeIncomplete(s.newest().GetBases()...); lack != "" {
		f.Add(warning, "backup_incomplete", keyspace, "the newest backup "+lack+", which could not be locked",
			"convert these tables with ALTER TABLE ... ENGINE=InnoDB, or end the sessions that lock them; then "+create)
	}
	for i, b := range s.backups {
		if err := b.Verification.GetError(); err != "" && (!b.Usable() || i == len(s.backups)-1) {
			f.Add(warning, "backup_verification_failed", b.GetId(), err,
				create+"; then delete this one with \"pelorus backup delete\"")
		}
	}
}

func metricDescs() (lag, last, isStale, restorable *prometheus.Desc) {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("pelorus_backup_"+name, help, append([]string{"keyspace"}, labels...), nil)
	}
	return desc("archive_lag_seconds", "Age of the newest archived commit of a serving shard.", "shard"),
		desc("last_success_timestamp_seconds", "Unix time at which the newest usable backup finished."),
		desc("stale", "1 if the keyspace has no usable backup, or the next one is overdue."),
		desc("restorable", "1 if the storage is readable and backups lead to the newest archived commits.")
}

// Describe implements prometheus.Collector.
func (m *Manager) Describe(ch chan<- *prometheus.Desc) {
	lag, last, isStale, restorable := metricDescs()
	for _, d := range []*prometheus.Desc{lag, last, isStale, restorable} {
		ch <- d
	}
}

// Collect implements prometheus.Collector. It uses the state that the scheduler has read.
func (m *Manager) Collect(ch chan<- prometheus.Metric) {
	lag, last, isStale, restorable := metricDescs()
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	number := map[bool]float64{true: 1}
	for name, view := range m.Fleet.Keyspaces() {
		m.mu.Lock()
		s := m.states[name]
		m.mu.Unlock()
		if s == nil {
			continue
		}
		ok := s.err == nil && len(s.unrestorable) == 0
		for _, a := range m.shardArchives(view) {
			ok = ok && a.Lag != nil
			if a.Lag != nil {
				gauge(lag, a.GetLag().AsDuration().Seconds(), name, a.GetShard())
			}
		}
		if b := s.newest(); b.Manifest != nil {
			gauge(last, float64(b.GetFinishedAt().GetSeconds()), name)
		}
		gauge(isStale, number[stale(view.Record, s, time.Now()) != ""], name)
		gauge(restorable, number[ok], name)
	}
}
