package flavor

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// versions lists the greeting versions of the servers that have a golden file.
var versions = []string{
	"5.7.44", "8.0.20", "8.0.22", "8.0.26", "8.0.40", "8.4.3", "9.7.4",
	"5.5.5-10.4.34-MariaDB", "5.5.5-10.6.18-MariaDB", "5.5.5-10.11.19-MariaDB-0+deb12u1-log", "11.4.4-MariaDB-ubu2404",
	"11.8.2-MariaDB",
}

func mustDetect(t testing.TB, text string) *Flavor {
	t.Helper()
	f, _, err := Detect(text)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestDetect(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"8.0.36-28", "mysql 8.0.36"},
		{"8.0.40-0ubuntu0.24.04.1", "mysql 8.0.40"},
		{"8.4.3-debug", "mysql 8.4.3"},
		{"9.7.4-2", "mysql 9.7.4"},
		{"10.11.19-MariaDB-0+deb12u1-log", "mariadb 10.11.19"},
		{"5.5.5-10.6.0-MariaDB", "mariadb 10.6.0"},
		{"12.0.2-MariaDB", "mariadb 12.0.2"},
	} {
		f, v, err := Detect(c.text)
		if err != nil || f.String() != c.want || f.Version() != v {
			t.Errorf("Detect(%q) = %v, %v, %v; want %s", c.text, f, v, err, c.want)
		}
	}
	for _, text := range []string{
		"", "x", "8", "8.0", "8.0.x", "5.6.51", "5.5.5-10.3.39-MariaDB", "10.3.39-MariaDB", "8.0.11-TiDB-v8.5.1",
		"8.0.30-Vitess",
		"8.0.mysql_aurora.3.04.0", "8.0.100000000000000000000", strings.Repeat("8", 300),
	} {
		if f, _, err := Detect(text); !errcode.Has(err, errcode.ServerVersion) {
			t.Errorf("Detect(%.20q) = %v, %v; want PLR1801", text, f, err)
		}
	}
}

// TestGolden records every statement for each version, so that changes can be reviewed as a diff.
func TestGolden(t *testing.T) {
	for _, text := range versions {
		f := mustDetect(t, text)
		path := filepath.Join("testdata", strings.ReplaceAll(f.String(), " ", "-")+".golden")
		golden.Check(t, path, describe(f))
	}
}

func semiSync(f *Flavor) *SemiSync {
	vars := map[string]string{}
	for _, name := range []string{"rpl_semi_sync_source_enabled", "rpl_semi_sync_replica_enabled"} {
		vars[f.Option(name)] = "OFF"
	}
	return f.DetectSemiSync(vars)
}

func describe(f *Flavor) string {
	var b strings.Builder
	section := func(what string, texts ...string) {
		fmt.Fprintf(&b, "%s:\n", what)
		for _, s := range texts {
			fmt.Fprintf(&b, "  %s\n", s)
		}
	}
	section("name", f.String(), "announce "+f.AdvertisedVersion("1.2.0", true),
		"version() "+f.AdvertisedVersion("1.2.0", false), "auth "+f.AuthPlugin())
	caps := ""
	for _, c := range f.Capabilities() {
		caps += " " + c.String()
	}
	section("default collations", f.DefaultCollation("utf8mb4"), f.DefaultCollation("utf8mb3"))
	section("capabilities", strings.TrimSpace(caps))
	section("change source",
		f.ChangeSource(Source{Host: "10.0.0.1", Port: 3306, User: "pelorus_repl", Password: "it's"}))
	section("first source", f.ChangeSource(Source{Host: "h", Port: 1, User: "u", First: true}))
	if f.Has(KeepsRelayLog) {
		section("turn receiver",
			f.RepointReceiver(Source{Host: "10.0.0.1", Port: 3306, User: "pelorus_repl", Password: "it's"}))
	}
	section("threads", f.StartReplication(), f.StopReplication(), f.StartReceiver(), f.StopReceiver(), f.StartApplier(),
		f.ResetReplica())
	section("positions", append([]string{f.ResetPositions()}, f.StartFrom("POSITION")...)...)
	section("promote", f.StopReplication(), f.ResetReplica())
	section("become replica", f.BecomeReplica()...)
	section("queries", f.ReplicaStatusQuery(), f.ReplicasQuery(), f.BinlogStatusQuery(), f.StateQuery(),
		f.PreparedXAQuery(),
		f.WaitPosition("POSITION", 1500*time.Millisecond), f.SessionsQuery([]string{"pelorus_app", "o'brien"}),
		f.SessionCommandsQuery([]string{"pelorus_app"}))
	s := semiSync(f)
	for _, release := range []bool{false, true} {
		var steps []string
		for _, st := range f.Fence([]string{"pelorus_app"}, s, release) {
			steps = append(steps, fmt.Sprintf("connection %d: %s (may block: %v)", st.Conn, st.SQL, st.MayBlock))
		}
		section(fmt.Sprintf("fence, release %v", release), steps...)
	}
	section("read-only", f.ReadOnly()...)
	section("open", f.Unfence()...)
	section("admit clients", f.AdmitClients()...)
	section("fenced start", f.FencedStart(false)...)
	section("fenced start as replica", f.FencedStart(true)...)
	var install []string
	for _, st := range f.InstallSemiSync(nil) {
		install = append(install, fmt.Sprintf("%s (done: %d)", st.SQL, st.DoneErrno))
	}
	section("semi-sync install", install...)
	section("semi-sync source", append(s.EnableSource(2), s.DisableSource()...)...)
	section("semi-sync replica", append(s.SetReplica(true), s.SetReplica(false)...)...)
	section("semi-sync queries", f.SemiSyncVariablesQuery(), s.VariablesQuery(), f.SemiSyncStatusQuery())
	for role, user := range []string{"pelorus_app", "pelorus_dba", "pelorus_repl", "pelorus_stream"} {
		a := Account{User: user, Password: "it's", Role: Role(role)}
		section("account "+user, append(append(f.CreateAccount(a), f.Grants(a, "my_shop")...), f.DropAccount(a))...)
	}
	section("replication options", f.ReplicationOptions(4)...)
	section("required options", f.RequiredOptions()...)
	section("other options", "admin_port: "+f.Option("admin_port"),
		"innodb_redo_log_capacity: "+f.Option("innodb_redo_log_capacity"),
		"replica_net_timeout: "+f.Option("replica_net_timeout"), "max_connections: "+f.Option("max_connections"),
		"binlog_transaction_compression: "+f.Option("binlog_transaction_compression"))
	section("session", f.NoBinlog(), f.TrackGTID(""), f.TrackGTID("sql_mode,time_zone"),
		f.StatementTimeout(2500*time.Millisecond),
		f.StatementTimeout(0))
	return b.String()
}

func TestCanReplicateFrom(t *testing.T) {
	for _, c := range []struct {
		replica, source string
		want            bool
	}{
		{"8.4.3", "8.0.40", true}, {"8.0.40", "8.4.3", false}, {"8.0.36", "8.0.40", true}, {"9.7.4", "9.7.4", true},
		{"10.11.19-MariaDB", "10.6.18-MariaDB", true}, {"10.6.18-MariaDB", "11.4.4-MariaDB", false},
		{"10.11.19-MariaDB", "8.0.40", false},
	} {
		if got := mustDetect(t, c.replica).CanReplicateFrom(mustDetect(t, c.source)); got != c.want {
			t.Errorf("%s can replicate from %s: %v", c.replica, c.source, got)
		}
	}
}

func TestParseReplicaStatus(t *testing.T) {
	mysql := mustDetect(t, "9.7.4").ParseReplicaStatus(map[string]string{
		"Source_Host": "10.0.0.1", "Source_Port": "3306", "Source_UUID": "u", "Source_Server_Id": "7",
		"Replica_IO_Running":  "Connecting",
		"Replica_SQL_Running": "Yes", "Last_IO_Errno": "2003", "Last_IO_Error": "e", "Last_SQL_Errno": "0",
		"Last_SQL_Error":     "",
		"Retrieved_Gtid_Set": "", "Executed_Gtid_Set": "u:1", "Auto_Position": "1", "SQL_Delay": "3600",
	})
	if *mysql.SourceHost != "10.0.0.1" || *mysql.SourcePort != 3306 || *mysql.Receiver != "Connecting" ||
		*mysql.LastIOErrno != 2003 || !*mysql.AutoPosition {
		t.Errorf("%+v", mysql)
	}
	if mysql.Delay == nil || *mysql.Delay != 3600 {
		t.Errorf("a delay of an hour is %v", mysql.Delay)
	}
	if mysql.SecondsBehind != nil || mysql.Heartbeats != nil {
		t.Error("unreported fields are not nil")
	}
	if mysql.Received == nil || *mysql.Received != "" {
		t.Error("MySQL's empty Retrieved_Gtid_Set means nothing was received")
	}
	old := mustDetect(t, "8.0.20").ParseReplicaStatus(map[string]string{
		"Master_Host": "h", "Slave_IO_Running": "Yes", "Seconds_Behind_Master": "3",
	})
	if *old.SourceHost != "h" || *old.Receiver != "Yes" || *old.SecondsBehind != 3 {
		t.Errorf("%+v", old)
	}
	mariadb := mustDetect(t, "10.11.19-MariaDB").ParseReplicaStatus(map[string]string{
		"Master_Host": "h", "Master_Port": "99999999999", "Slave_IO_Running": "Yes", "Slave_SQL_Running": "No",
		"Gtid_IO_Pos": "", "Gtid_Slave_Pos": "0-1-5",
		"Using_Gtid": "Slave_Pos", "Slave_received_heartbeats": "12", "Slave_heartbeat_period": "0.500",
	})
	if mariadb.Received != nil {
		t.Error("MariaDB's empty Gtid_IO_Pos is unknown, not empty")
	}
	for id, known := range map[string]bool{"0": false, "101": true} {
		row := map[string]string{
			"Master_Host": "h", "Master_Server_Id": id, "Gtid_IO_Pos": "0-1-4", "Gtid_Slave_Pos": "0-1-4",
		}
		if got := mustDetect(t, "10.11.19-MariaDB").ParseReplicaStatus(row); (got.Received != nil) != known {
			t.Errorf("with source %s it has received %v", id, got.Received)
		}
	}
	if mariadb.SourcePort != nil {
		t.Error("an out-of-range port is not nil")
	}
	if *mariadb.Applied != "0-1-5" || !*mariadb.AutoPosition || *mariadb.Heartbeats != 12 ||
		*mariadb.HeartbeatMS != 500 || mariadb.SourceUUID != nil {
		t.Errorf("%+v", mariadb)
	}
	if empty := mustDetect(t, "8.4.3").ParseReplicaStatus(nil); empty != (ReplicaStatus{}) {
		t.Errorf("an empty row gives %+v", empty)
	}
}

func TestParseState(t *testing.T) {
	s := mustDetect(t, "9.7.4").ParseState(map[string]string{
		"server_id": "7", "read_only": "1", "super_read_only": "0", "executed": "a:1,\nb:2",
	})
	if *s.ServerID != 7 || !*s.ReadOnly || *s.SuperReadOnly || *s.Executed != "a:1,b:2" || s.OfflineMode != nil ||
		s.Purged != nil {
		t.Errorf("%+v", s)
	}
	for text, want := range map[string]bool{
		"ON": true, "OFF": false, "0": false, "NO_LOCK": true, "NO_LOCK_NO_ADMIN": true,
	} {
		if s := mustDetect(t, "11.8.2-MariaDB").ParseState(map[string]string{"read_only": text}); s.ReadOnly == nil ||
			*s.ReadOnly != want {
			t.Errorf("read_only %q: %v", text, s.ReadOnly)
		}
	}
	if s := mustDetect(t, "11.8.2-MariaDB").ParseState(map[string]string{"read_only": "?"}); s.ReadOnly != nil {
		t.Error("an invalid read_only value is not nil")
	}
}

func TestParseWaitResult(t *testing.T) {
	mysql, mariadb := mustDetect(t, "9.7.4"), mustDetect(t, "10.11.19-MariaDB")
	for _, c := range []struct {
		f       *Flavor
		answer  string
		reached bool
		bad     bool
	}{
		{mysql, "0", true, false}, {mysql, "1", false, false}, {mysql, "-1", false, true}, {mysql, "", false, true},
		{mariadb, "0", true, false}, {mariadb, "-1", false, false}, {mariadb, "1", false, true},
	} {
		reached, err := c.f.ParseWaitResult(c.answer)
		if reached != c.reached || (err != nil) != c.bad {
			t.Errorf("%v answered %q: %v, %v", c.f, c.answer, reached, err)
		}
	}
}

func TestSemiSync(t *testing.T) {
	f := mustDetect(t, "8.0.40")
	if f.DetectSemiSync(map[string]string{"rpl_semi_sync_source_enabled": "ON"}) != nil {
		t.Error("semi-sync was detected with only the source plugin")
	}
	old := f.DetectSemiSync(map[string]string{
		"rpl_semi_sync_master_enabled": "ON", "rpl_semi_sync_slave_enabled": "OFF",
	})
	if old == nil || old.DisableSource()[0] != "SET GLOBAL rpl_semi_sync_master_enabled=OFF" {
		t.Fatalf("an upgraded server with the old plugins: %+v", old)
	}
	good := map[string]string{
		"rpl_semi_sync_master_enabled": "ON", "rpl_semi_sync_slave_enabled": "OFF",
		"rpl_semi_sync_master_wait_point": "AFTER_SYNC",
		"rpl_semi_sync_master_timeout":    "4294967295", "rpl_semi_sync_master_wait_no_slave": "ON",
	}
	if got := old.ParseSemiSync(good, nil).Lossless(); got != fact.True {
		t.Errorf("lossless: %v", got)
	}
	for name, bad := range map[string]string{
		"enabled": "OFF", "wait_point": "AFTER_COMMIT", "timeout": "10000", "wait_no_slave": "OFF",
	} {
		vars := map[string]string{}
		maps.Copy(vars, good)
		vars["rpl_semi_sync_master_"+name] = bad
		if got := old.ParseSemiSync(vars, nil).Lossless(); got != fact.False {
			t.Errorf("%s=%s: lossless %v", name, bad, got)
		}
		delete(vars, "rpl_semi_sync_master_"+name)
		if got := old.ParseSemiSync(vars, nil).Lossless(); got != fact.Unknown {
			t.Errorf("%s not reported: lossless %v", name, got)
		}
	}
	st := old.ParseSemiSync(good, map[string]string{
		"Rpl_semi_sync_master_clients": "1", "Rpl_semi_sync_slave_status": "OFF", "Rpl_semi_sync_master_no_tx": "4",
	})
	if st.HasAckers(1) != fact.True || st.HasAckers(2) != fact.False || *st.ReplicaActive || *st.NoTx != 4 ||
		st.AckCount != nil {
		t.Errorf("%+v", st)
	}
}

func TestStuckCommit(t *testing.T) {
	mysql, mariadb := mustDetect(t, "9.7.4"), mustDetect(t, "10.11.19-MariaDB")
	if !mysql.IsStuckCommit("waiting for handler commit") || mysql.IsStuckCommit("Commit") ||
		!mariadb.IsStuckCommit("Commit") || mariadb.IsStuckCommit("") {
		t.Error("IsStuckCommit misclassified a state")
	}
}

func FuzzDetect(f *testing.F) {
	for _, v := range versions {
		f.Add(v)
	}
	f.Fuzz(func(t *testing.T, text string) {
		fl, _, err := Detect(text)
		if (fl == nil) != (err != nil) {
			t.Fatal(fl, err)
		}
		var e *errcode.Error
		if err != nil && !errors.As(err, &e) {
			t.Fatal(err)
		}
	})
}
