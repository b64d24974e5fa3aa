package spec

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

var (
	releasePattern = regexp.MustCompile(`^\d{1,4}\.\d{1,4}\.\d{1,4}$`)
	seriesPattern  = regexp.MustCompile(`^\d{1,2}\.\d{1,2}$`)
)

// Validate returns an *Error for the first fault that can be found without the cluster.
func (s *Spec) Validate() error {
	if s.Release != "" && !releasePattern.MatchString(s.Release) {
		return s.Errorf("release", "must be a version of Pelorus such as 0.4.0")
	}
	if !slices.Contains([]string{"", FlavorAuto, FlavorMySQL, FlavorMariaDB}, s.Flavor) {
		return s.Errorf("flavor", "must be auto, mysql or mariadb")
	}
	if s.ServerVersion != "" && !seriesPattern.MatchString(s.ServerVersion) {
		return s.Errorf("server_version", "must be a release series such as 8.4 or 11.8")
	}
	for i, cell := range s.Cells {
		path := fmt.Sprintf("cells[%d]", i)
		if err := topo.ValidateCellName(cell); err != nil {
			return s.Errorf(path, "%v", err)
		}
		if slices.Contains(s.Cells[:i], cell) {
			return s.Errorf(path, "cell %s is listed twice", cell)
		}
	}
	if err := cmp.Or(
		s.checkCount("gateways", s.Gateways, MaxGateways),
		s.checkCount("controls", s.Controls, MaxControls),
		s.checkCount("parallel_restarts", s.ParallelRestarts, MaxShards),
		s.checkDuration("revert_within", s.RevertWithin, 0),
		s.checkDuration("retire_after", s.RetireAfter, 0),
		s.checkDuration("replace_after", s.ReplaceAfter, time.Second),
		s.checkPrimaryCells(),
		s.checkServerOptions(),
		s.checkCutover(),
		s.checkBackups(),
	); err != nil {
		return err
	}
	for i := range s.Keyspaces {
		if err := s.checkKeyspace(i); err != nil {
			return err
		}
	}
	return nil
}

// checkPrimaryCells accepts any number of replicas, because the reconciler places a shard's first
// tablet in a primary cell.
func (s *Spec) checkPrimaryCells() error {
	for i, cell := range s.PrimaryCells {
		path := fmt.Sprintf("primary_cells[%d]", i)
		if !slices.Contains(s.Cells, cell) {
			return s.Errorf(path, "cell %s would have no tablets; add it to the key cells", cell)
		}
		if slices.Contains(s.PrimaryCells[:i], cell) {
			return s.Errorf(path, "cell %s is listed twice", cell)
		}
	}
	return nil
}

func (s *Spec) checkCount(path string, n, limit int) error {
	isOmitted := n == 0 && s.lines[path] == 0
	if !isOmitted && (n < 1 || n > limit) {
		return s.Errorf(path, "must be between 1 and %d", limit)
	}
	return nil
}

func (s *Spec) checkDuration(path string, d Duration, minimum time.Duration) error {
	if d == "" {
		return nil
	}
	period, err := d.Parse()
	if err != nil {
		return s.Errorf(path, "%v", err)
	}
	if period < minimum {
		return s.Errorf(path, "must be at least %v", minimum)
	}
	return nil
}

func (s *Spec) checkCutover() error {
	switch s.Cutover {
	case "", CutoverWindow:
	case CutoverAutomatic, CutoverApproval:
		if s.CutoverWindow != "" {
			return s.Errorf("cutover_window", "has no effect with cutover: %s; remove one of them", s.Cutover)
		}
	default:
		return s.Errorf("cutover", "must be automatic, window or approval")
	}
	if s.Cutover == CutoverWindow && s.CutoverWindow == "" {
		return s.Errorf("cutover", "needs the key cutover_window")
	}
	if _, _, _, err := s.CutoverWindow.parse(); err != nil && s.CutoverWindow != "" {
		return s.Errorf("cutover_window", "%v", err)
	}
	return nil
}

func (s *Spec) checkBackups() error {
	b := s.Backups
	if b == (Backups{}) {
		return nil
	}
	if err := s.checkURL("backups.url", b.URL); err != nil {
		return err
	}
	if b == (Backups{URL: b.URL}) {
		return nil
	}
	// Schedules are in UTC, and the cron package panics on some time zone prefixes.
	if b.Schedule == "" || strings.Contains(b.Schedule, "=") {
		return s.Errorf("backups.schedule", `must be a cron expression such as "0 3 * * *"`)
	}
	if _, err := cron.ParseStandard(b.Schedule); err != nil {
		return s.Errorf("backups.schedule", "%v", err)
	}
	return cmp.Or(
		s.checkCount("backups.keep", b.Keep, 100_000),
		s.checkDuration("backups.keep_for", b.KeepFor, time.Second),
	)
}

func (s *Spec) checkURL(path, text string) error {
	if u, err := url.Parse(text); err == nil {
		if u.User != nil {
			return s.Errorf(path, "must not contain credentials, because every API user can read the spec")
		}
		isDirectory := u.Scheme == "file" && u.Host == "" && u.Path != ""
		isBucket := u.Scheme == "s3" && u.Host != ""
		if isDirectory || isBucket {
			return nil
		}
	}
	return s.Errorf(path, "must be file:///DIRECTORY or s3://BUCKET/PREFIX")
}

func (s *Spec) checkKeyspace(i int) error {
	k := &s.Keyspaces[i]
	path := fmt.Sprintf("keyspaces[%d].", i)
	if err := topo.ValidateKeyspaceName(k.Name); err != nil {
		return s.Errorf(path+"name", "%v", err)
	}
	if s.Keyspace(k.Name) != k {
		return s.Errorf(path+"name", "keyspace %s is defined twice", k.Name)
	}

	// There is no default, so that a lost line cannot merge the shards.
	if len(k.Shards.Ranges) == 0 || len(k.Shards.Ranges) > MaxShards {
		return s.Errorf(path+"shards", "keyspace %s needs from 1 to %d shards, as in \"shards: 2\"", k.Name, MaxShards)
	}
	ranges := make([]vindex.KeyRange, len(k.Shards.Ranges))
	for j, name := range k.Shards.Ranges {
		var err error
		ranges[j], err = vindex.ParseShardName(name)
		if err := cmp.Or(err, topo.ValidateShardName(name)); err != nil {
			return s.Errorf(fmt.Sprintf("%sshards[%d]", path, j), "%v", err)
		}
	}
	if err := vindex.CheckPartition(ranges); err != nil {
		return s.Errorf(path+"shards", "%v", err)
	}
	if !slices.Contains([]string{"", LayoutIncremental, LayoutEven}, k.Layout) {
		return s.Errorf(path+"layout", "must be incremental or even")
	}
	if k.Layout != "" && !k.Shards.IsCount {
		return s.Errorf(path+"layout", "has no effect on a list of key ranges; remove it, or give a number of shards")
	}

	if k.ReplicaCount() < 0 || k.ReplicaCount() >= MaxTabletsPerShard {
		return s.Errorf(path+"replicas", "must be between 0 and %d", MaxTabletsPerShard-1)
	}
	if room := MaxTabletsPerShard - 1 - k.ReplicaCount(); k.Rdonly < 0 || k.Rdonly > room {
		return s.Errorf(path+"rdonly", "must be between 0 and %d", room)
	}
	if k.Durability != "" && k.DurabilityPolicy() == topov1.Durability_DURABILITY_UNSPECIFIED {
		return s.Errorf(path+"durability", "must be none, semi_sync or cross_cell")
	}
	if _, err := k.TrashPeriod.Parse(); k.TrashPeriod != "" && err != nil {
		return s.Errorf(path+"trash_period", "%v", err)
	}

	if k.Restore == (Restore{}) {
		return nil
	}
	if err := topo.ValidateKeyspaceName(k.Restore.Keyspace); err != nil {
		return s.Errorf(path+"restore.keyspace", "%v", err)
	}
	if _, err := time.Parse(time.RFC3339, k.Restore.ToTime); err != nil && k.Restore.ToTime != "" {
		return s.Errorf(path+"restore.to_time", "must be a time such as 2027-01-05T14:30:00Z")
	}
	if series := k.Restore.ServerVersion; series != "" && !seriesPattern.MatchString(series) {
		return s.Errorf(path+"restore.server_version", "must be a release series such as 8.0 or 10.11")
	}
	if k.Restore.URL == "" {
		return nil
	}
	return s.checkURL(path+"restore.url", k.Restore.URL)
}
