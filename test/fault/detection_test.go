package fault

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// detectionFaults run only in long tests and have no strict downtime target. Each must produce the
// right finding. Those combined with a primary failure must not prevent the failover.
var detectionFaults = []fault{
	{
		name: "starved", inject: dropReplicaAcks, wantNewPrimary: true, allowSamePrimary: true, maxUnknown: 1,
		allowedErrors: []string{"PLR1314"},
		target:        "fault duration; MariaDB: 20 s", maxRounds: 2,
	},
	{name: "primary_locked", inject: lockPrimary, wantNoRecovery: true, target: "fault duration", maxRounds: 1},
	{name: "replica_lags", inject: lagReplica, wantNoRecovery: true, wantNoDowntime: true, maxRounds: 1},
	{name: "replica_login_denied", inject: denyReplicaLogin, wantNoDowntime: true, maxRounds: 1},
	{name: "replica_diverges", inject: divergeReplica, wantNoRecovery: true, wantNoDowntime: true, maxRounds: 1},
	{name: "replica_fails", inject: breakReplica, wantNoRecovery: true, wantNoDowntime: true, maxRounds: 1},
	{
		name: "killed_in_backup", inject: killDuringBackup, wantNewPrimary: true, maxUnknown: 1,
		target: "2 s, 4 s; MariaDB: until it is unlocked", maxRounds: 2,
	},
	{
		name: "reparented_in_backup", inject: reparentAndKillDuringBackup, wantNewPrimary: true, allowSamePrimary: true,
		maxUnknown: 1, target: "2 s, 4 s; MariaDB: until it is unlocked", maxRounds: 2,
	},
	{
		name: "replica_silent_too", inject: killWithReplicaPaused, wantNewPrimary: true, maxUnknown: 1,
		allowedErrors: []string{"PLR1301", "PLR1304"}, target: "until the replica responds", maxRounds: 1,
	},
}

// runJSON runs a command with --json and decodes its output.
func (s *siteFixture) runJSON(response proto.Message, args ...string) error {
	out, err := s.Try(append(args, "--json")...)
	if err != nil {
		return err
	}
	return protojson.Unmarshal([]byte(out), response)
}

// waitFindings waits until a control node reports each finding with a status other than unknown.
func (s *siteFixture) waitFindings(codes ...analysis.Code) {
	s.t.Helper()
	for _, code := range codes {
		s.WaitFor("the finding "+string(code), func() error {
			var res controlv1.ListFindingsResponse
			if err := s.runJSON(&res, "orchestrator", "analyse", site.Keyspace+"/"+s.shard()); err != nil {
				return err
			}
			var confirmed []string
			for _, shard := range res.GetShards() {
				for _, f := range shard.GetFindings() {
					if f.GetStatus() != controlv1.FindingStatus_FINDING_STATUS_UNKNOWN {
						confirmed = append(confirmed, f.GetCode())
					}
				}
			}
			if !slices.Contains(confirmed, string(code)) {
				return fmt.Errorf("findings are %v", confirmed)
			}
			return nil
		})
	}
}

// execWithoutBinlog runs statements directly on a tablet's server with sql_log_bin = 0.
func (s *siteFixture) execWithoutBinlog(alias string, statements ...string) {
	s.t.Helper()
	db := s.Server(alias)
	defer db.Close()
	db.SetMaxOpenConns(1)
	if s.Flavor == servers.MySQL {
		statements = slices.Insert(statements, 0, "SET GLOBAL super_read_only = OFF") // the agent restores it
	}
	for _, q := range slices.Insert(statements, 0, "SET SESSION sql_log_bin = 0") {
		if _, err := db.Exec(q); err != nil {
			s.t.Fatalf("%s on %s: %v", q, alias, err)
		}
	}
}

// dropReplicaAcks drops all packets from the replicas to the primary's server until the fault is
// detected. The replicas still receive some commits, but their ACKs are lost. MySQL recovers by
// itself afterward, while MariaDB needs a failover.
func dropReplicaAcks(s *siteFixture) (restore func()) {
	primary := s.Primary(s.shard())
	for _, alias := range s.Tablets(s.shard()) {
		if alias != primary {
			s.Lan.Set(s.Host(alias), s.Host(primary), lan.Link{BlockedPorts: []uint16{site.ServerPort}})
		}
	}
	defer s.Lan.ResetLinks()
	s.waitFindings(analysis.ReplicaNotConnected, analysis.PrimarySemiSyncStarved)
	return func() {}
}

// lockPrimary holds a global read lock on the primary, like a misdirected backup, until the fault
// is detected.
func lockPrimary(s *siteFixture) (restore func()) {
	defer s.lock(s.Primary(s.shard()))()
	s.waitFindings(analysis.PrimaryCannotCommit)
	return func() {}
}

// lagReplica blocks a replica's applier.
func lagReplica(s *siteFixture) (restore func()) {
	restore = s.lock(s.replica(s.Primary(s.shard())))
	s.waitFindings(analysis.ReplicaBlocked)
	return restore
}

// denyReplicaLogin forces a replica to reconnect while the replication account is locked.
func denyReplicaLogin(s *siteFixture) (restore func()) {
	primary := s.Primary(s.shard())
	fl := s.flavor(primary)
	s.execWithoutBinlog(primary, "ALTER USER pelorus_repl ACCOUNT LOCK")
	s.execWithoutBinlog(s.replica(primary), fl.StopReceiver(), fl.StartReceiver())
	s.waitFindings(analysis.ReplicaConnectionDenied)
	return func() { s.execWithoutBinlog(primary, "ALTER USER pelorus_repl ACCOUNT UNLOCK") }
}

// flavor returns the flavor of a tablet's server.
func (s *siteFixture) flavor(alias string) *flavor.Flavor {
	s.t.Helper()
	var version string
	if err := s.Server(alias).QueryRow("SELECT @@version").Scan(&version); err != nil {
		s.t.Fatal(err)
	}
	fl, _, err := flavor.Detect(version)
	if err != nil {
		s.t.Fatal(err)
	}
	return fl
}

// divergeReplica inserts a row on a replica before the primary inserts the same key.
func divergeReplica(s *siteFixture) (restore func()) {
	const table = site.Keyspace + ".heavy"
	return s.breakApplier(analysis.ReplicaDiverged, "INSERT INTO "+table+" VALUES (1 << 40, '')",
		"DELETE FROM "+table+" WHERE id = 1 << 40")
}

// breakReplica renames a table on a replica before the primary writes to it.
func breakReplica(s *siteFixture) (restore func()) {
	const table = site.Keyspace + ".heavy"
	return s.breakApplier(analysis.ReplicaFailing, "RENAME TABLE "+table+" TO "+table+"_renamed",
		"RENAME TABLE "+table+"_renamed TO "+table)
}

// breakApplier modifies a replica so that it cannot apply row 1 << 40 of the table heavy. It then
// writes that row and waits for the expected finding.
func (s *siteFixture) breakApplier(found analysis.Code, do, undo string) (restore func()) {
	s.t.Helper()
	alias := s.replica(s.Primary(s.shard()))
	s.execWithoutBinlog(alias, do)
	for _, q := range []string{"INSERT INTO heavy (id, pad) VALUES (?, 'x')", "DELETE FROM heavy WHERE id = ?"} {
		if _, err := s.db.Exec(q, 1<<40); err != nil {
			s.t.Fatal(err)
		}
	}
	s.waitFindings(found)
	return func() { s.execWithoutBinlog(alias, undo) }
}

// killDuringBackup kills the primary's processes while a backup locks one replica. If possible, the
// lock stays until writes resume. The other replica must be promoted, so it is allowed to catch up
// first. Otherwise the failover would have to wait for transactions that only the locked replica
// received.
func killDuringBackup(s *siteFixture) (restore func()) { return s.losePrimaryDuringBackup(func() {}) }

// reparentAndKillDuringBackup is like killDuringBackup, but first runs a planned reparent that
// assigns the locked replica a new source.
func reparentAndKillDuringBackup(s *siteFixture) (restore func()) {
	return s.losePrimaryDuringBackup(func() {
		plannedReparent(s)
		_ = retry.Sleep(s.t.Context(), 2*time.Second) // let the other tablets switch sources
	})
}

func (s *siteFixture) losePrimaryDuringBackup(before func()) (restore func()) {
	locked := s.replica(s.Primary(s.shard()))
	unlock := s.lock(locked)
	s.WaitFor("the applier of "+locked+" to be blocked", func() error {
		var status tabletv1.FullStatus
		if err := s.runJSON(&status, "tablet", "status", locked); err != nil ||
			status.GetReplication().GetApplierBlocked() {
			return err
		}
		return fmt.Errorf("replication status: %v", status.GetReplication())
	})
	before()
	primary := s.Primary(s.shard())
	s.lock(primary) // locked until it is killed
	_ = retry.Sleep(s.t.Context(), 500*time.Millisecond)
	start := killAgentAndServer(s)
	s.WaitFor("a primary that is not locked", func() error {
		now, err := s.PrimaryTerm(s.shard())
		if err == nil && (now.Primary == primary || now.Primary == locked) {
			err = fmt.Errorf("%s is primary", now.Primary)
		}
		return err
	})
	if s.Flavor == servers.MariaDB { // the locked replica cannot change source, and no other replica can ACK
		unlock()
		return start
	}
	return func() { unlock(); start() }
}

// killWithReplicaPaused kills the primary's processes while a replica is paused. That replica may
// be the only one that acknowledged a commit, so no tablet may be promoted. A manual attempt must
// fail and leave the other replica's receiver running. Once the replica resumes, the failover must
// complete automatically.
func killWithReplicaPaused(s *siteFixture) (restore func()) {
	primary := s.Primary(s.shard())
	paused := s.replica(primary)
	other := slices.DeleteFunc(slices.Clone(s.Tablets(s.shard())), func(alias string) bool {
		return alias == primary || alias == paused
	})[0]
	s.Signal(paused, syscall.SIGSTOP, site.Agent, site.Server)
	defer s.Signal(paused, syscall.SIGCONT, site.Agent, site.Server)
	restore = killAgentAndServer(s)
	if _, err := s.Try("reparent", "emergency", site.Keyspace+"/"+s.shard()); err == nil ||
		!strings.Contains(err.Error(), paused) {
		s.t.Errorf("emergency reparent without the position of %s: got %v, want an error naming it", paused, err)
	}
	var status tabletv1.FullStatus
	if err := s.runJSON(&status, "tablet", "status", other); err != nil {
		s.t.Fatal(err)
	}
	if r := status.GetReplication(); r.GetKeptStopped() || r.GetReceiver() == "No" || s.Primary(s.shard()) != primary {
		s.t.Errorf("after the attempt the primary is %s and the replication status of %s is: %v",
			s.Primary(s.shard()), other, r)
	}
	return restore
}
