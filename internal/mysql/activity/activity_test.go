package activity

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

func TestOnlyCommitsCountAsBlocked(t *testing.T) {
	fl, _, err := flavor.Detect("10.11.6-MariaDB")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		user, state, sql string
		want             Wait
	}{
		{"app", "Waiting for semi-sync ACK from slave", "COMMIT", Ack},
		{"app", "Waiting for backup lock", "insert into t values (1)", GlobalLock},
		{"app", "Waiting for backup lock", "ALTER TABLE t FORCE", Running},
		{"app", "Waiting for table metadata lock", "DELETE FROM t", Running},
		{"system user", "Commit", "", Running},
	} {
		s := Sample{Statements: map[uint32]Wait{}}
		s.add(fl, map[string]string{"Id": "1", "Time": "9", "User": tt.user, "State": tt.state, "Info": tt.sql})
		if s.CommitWait != tt.want {
			t.Errorf("%+v: got %v", tt, s.CommitWait)
		}
	}
}

func FuzzProcessRow(f *testing.F) {
	fl, _, err := flavor.Detect("10.11.6-MariaDB")
	if err != nil {
		f.Fatal(err)
	}
	f.Add("7", "-1", "Commit", "COMMIT")
	f.Fuzz(func(t *testing.T, id, age, state, sql string) {
		s := Sample{Statements: map[uint32]Wait{}}
		s.add(fl, map[string]string{"Id": id, "Time": age, "State": state, "Info": sql})
		if s.CommitAge < 0 || s.CommitAge > 0 && s.CommitWait < Commit {
			t.Errorf("inconsistent sample: %+v", s)
		}
	})
}
