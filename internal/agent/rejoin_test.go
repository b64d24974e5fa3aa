package agent

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// readErrantFile reads the text of a file of saved transactions.
func (m *member) readErrantFile(name string) string {
	m.t.Helper()
	var text []byte
	for {
		r, err := m.client.ReadErrant(m.t.Context(),
			connect.NewRequest(&tabletv1.ReadErrantRequest{Name: &name, Offset: new(uint64(len(text)))}))
		if err != nil {
			m.t.Fatal(err)
		}
		if len(r.Msg.GetData()) == 0 {
			return string(text)
		}
		text = append(text, r.Msg.GetData()...)
	}
}

// checkSavedInsert checks that a file has exactly one row of table shop.t, with the given key,
// besides the primary's heartbeats.
func checkSavedInsert(m *member, f *tabletv1.ErrantFile, key string) {
	m.t.Helper()
	text := m.readErrantFile(f.GetName())
	found := false
	for _, table := range f.GetTables() {
		switch table.GetName() {
		case "shop.t":
			found = table.GetInserted() == 1 && table.GetUpdated() == 0 && table.GetDeleted() == 0
		case "_pelorus.heartbeat":
		default:
			m.t.Errorf("the file has rows of %s", table)
		}
	}
	rows := strings.Split(text, "### INSERT INTO `shop`.`t`\n")
	if !found || len(rows) != 2 || !strings.HasPrefix(rows[1], "### SET\n###   @1="+key+"\n") ||
		!strings.Contains(text, "BINLOG '") {
		m.t.Errorf("the file %v does not have the row %s and no other:\n%s", f, key, text)
	}
	if f.GetBytes() != uint64(len(text)) || f.GetTransactions() < 1 || f.GetGtids() == "" {
		m.t.Errorf("the file of %d bytes is described as %v", len(text), f)
	}
}

func (m *member) saveErrant(term uint64) *tabletv1.SaveErrantResponse {
	m.t.Helper()
	r, err := m.client.SaveErrant(m.t.Context(), connect.NewRequest(&tabletv1.SaveErrantRequest{Term: &term}))
	if err != nil {
		m.t.Fatalf("%s: %v", m.cfg.Alias, err)
	}
	return r.Msg
}

// clone copies a donor until the copy is ready or has failed.
func (m *member) clone(term uint64, id string, donor *member) *tabletv1.CloneStatus {
	m.t.Helper()
	_, err := m.client.Clone(m.t.Context(),
		connect.NewRequest(&tabletv1.CloneRequest{Term: &term, Id: &id, Donor: &donor.cfg.Alias}))
	if err != nil {
		m.t.Fatalf("%s: %v", m.cfg.Alias, err)
	}
	return m.wait("the end of the copy", func(st *tabletv1.FullStatus) bool {
		return st.GetClone().GetId() == id && st.GetClone().GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_RECEIVING
	}).GetClone()
}

func (m *member) install(term uint64, id string) error {
	_, err := m.client.InstallClone(m.t.Context(),
		connect.NewRequest(&tabletv1.InstallCloneRequest{Term: &term, Id: &id}))
	return err
}

// waitJoined waits until the server replicates on the cloned data and the old data has been
// discarded.
func (m *member) waitJoined(primary *member, acks bool) {
	m.t.Helper()
	m.wait("the tablet to replicate after the clone", func(st *tabletv1.FullStatus) bool {
		return st.GetClone().GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_DONE && replicating(primary, acks)(st)
	})
}

// waitSameRows waits until all the tablets have the same rows.
func (s *shard) waitSameRows(tablets ...*member) {
	s.t.Helper()
	sum := func(m *member) string {
		r, err := m.dba(s.creds).Query(s.t.Context(), "CHECKSUM TABLE shop.t")
		if err != nil {
			return err.Error()
		}
		return r.Text(0, 1)
	}
	want := sum(tablets[0])
	for _, m := range tablets[1:] {
		m.wait("the rows to be those of "+tablets[0].cfg.Alias, func(*tabletv1.FullStatus) bool {
			return sum(m) == want
		})
	}
}

// TestErrantReplica writes an errant row on a replica and verifies that a clone is not installed
// until the row is saved. It also interrupts clones by killing the donor, restarting the agent and
// requesting other clones.
func TestErrantReplica(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b, c := s.tablets[1], s.tablets[2]
			s.waitSameRows(a, b, c)
			if r := c.saveErrant(1); r.GetErrant() != "" || r.File != nil {
				t.Errorf("a healthy replica has errant transactions: %v", r)
			}
			writeErrantRow(s, c)
			checkInterruptedClones(s, b, c)
			if st := c.clone(1, "good", b); st.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY ||
				st.GetTotalBytes() == 0 {
				t.Fatalf("the copy: %v", st)
			}
			if err := c.install(1, "good"); connect.CodeOf(err) != connect.CodeFailedPrecondition ||
				!strings.Contains(err.Error(), "not been saved") {
				t.Errorf("the install did not refuse to discard the errant row: %v", err)
			}
			r := c.saveErrant(1)
			if r.File == nil || r.Unsaved != nil {
				t.Fatalf("the row was not saved: %v", r)
			}
			checkSavedInsert(c, r.GetFile(), "99")
			if again := c.saveErrant(1); again.GetFile().GetName() != r.GetFile().GetName() {
				t.Errorf("saved twice: %v", again)
			}
			if err := c.install(1, "good"); err != nil {
				t.Fatal(err)
			}
			c.waitJoined(a, true)
			s.mustExec(a, "INSERT INTO t VALUES (3)")
			s.waitSameRows(a, b, c)
			if st := c.status(); st.GetErrant().GetFiles() != 1 || st.GetErrant().GetNewest() != r.GetFile().GetName() {
				t.Errorf("status reports %v", st.GetErrant())
			}
			if r := c.saveErrant(1); r.GetErrant() != "" {
				t.Errorf("the clone has errant transactions: %v", r)
			}
			checkPromoteClone(s, a, b, c)
		})
	}
}

// TestErrantWriteDuringCloneInstall kills the agent after the errant transaction check has passed
// and the install is recorded, and then writes an errant row. On MariaDB, replication also
// continues past that row. The restarted agent must find the row, save it and finish the install.
func TestErrantWriteDuringCloneInstall(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s, a := startShardWithPrimary(t, flavor, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			b, c := s.tablets[1], s.tablets[2]
			s.waitSameRows(a, b, c)
			if st := c.clone(1, "late", b); st.GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_READY {
				t.Fatalf("the copy: %v", st)
			}
			if r := c.saveErrant(1); r.GetErrant() != "" {
				t.Fatalf("the replica already has errant transactions: %v", r)
			}
			c.kill()
			markCloneSwapping(t, c)
			writeErrantRow(s, c)
			if flavor == servers.MariaDB {
				skipConflictingGTID(s, a, c)
			}
			c.start()
			c.waitJoined(a, true)
			s.mustExec(a, "INSERT INTO t VALUES (3)")
			s.waitSameRows(a, b, c)
			r, err := c.client.ListErrant(t.Context(), connect.NewRequest(&tabletv1.ListErrantRequest{}))
			if err != nil || len(r.Msg.GetFiles()) != 1 {
				t.Fatalf("want the row in exactly one file: %v, %v", r, err)
			}
			checkSavedInsert(c, r.Msg.GetFiles()[0], "99")
		})
	}
}

// markCloneSwapping edits the clone record to the state in which InstallClone leaves it.
func markCloneSwapping(t *testing.T, m *member) {
	t.Helper()
	path := filepath.Join(m.cfg.Dir, "clone.json")
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	after := strings.Replace(string(before), `"phase":"ready"`, `"phase":"swapping"`, 1)
	if after == string(before) {
		t.Fatalf("the record is %s", before)
	}
	if err := os.WriteFile(path, []byte(after), 0o600); err != nil {
		t.Fatal(err)
	}
}

// skipConflictingGTID makes a MariaDB replica skip the primary's transaction that has the same
// sequence number as its errant one, and replicate the later ones.
func skipConflictingGTID(s *shard, primary, replica *member) {
	s.t.Helper()
	s.mustExec(primary, "INSERT INTO t VALUES (2)")
	ask := func(db *dba.DB, sql string) string {
		r, err := db.Query(s.t.Context(), sql)
		if err != nil {
			s.t.Fatal(err)
		}
		return r.Text(0, 0)
	}
	db := replica.dba(s.creds)
	position, err := gtid.ParseTriple(ask(db, "SELECT @@GLOBAL.gtid_binlog_pos"))
	if err != nil {
		s.t.Fatal(err)
	}
	id, err := strconv.ParseUint(ask(primary.dba(s.creds), "SELECT @@GLOBAL.server_id"), 10, 32)
	if err != nil {
		s.t.Fatal(err)
	}
	position.Server = uint32(id)
	if err := db.Exec(s.t.Context(), "STOP SLAVE", "SET GLOBAL gtid_slave_pos = '"+position.String()+"'",
		"START SLAVE"); err != nil {
		s.t.Fatal(err)
	}
	s.mustExec(primary, "INSERT INTO t VALUES (4)")
	primary.wait("the replica to have the row after it", func(*tabletv1.FullStatus) bool {
		return ask(db, "SELECT COUNT(*) FROM shop.t WHERE id = 4") == "1"
	})
}

// writeErrantRow writes a row directly on a replica, as a privileged user could.
func writeErrantRow(s *shard, m *member) {
	s.t.Helper()
	statements := []string{"INSERT INTO shop.t VALUES (99)"}
	if m.server().Binary().FlavorName == servers.MySQL {
		statements = []string{"SET GLOBAL super_read_only = OFF", statements[0], "SET GLOBAL super_read_only = ON"}
	}
	err := m.dba(s.creds).Session(s.t.Context(), func(c *dba.Conn) error {
		return c.Exec(s.t.Context(), statements...)
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

// checkInterruptedClones interrupts clones by killing the donor's server, restarting the
// recipient's agent and abandoning the clone. Each time the tablet must keep its data and accept a
// new clone.
func checkInterruptedClones(s *shard, donor, m *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	begin := func(id string) {
		_, err := m.client.Clone(ctx,
			connect.NewRequest(&tabletv1.CloneRequest{Term: proto.Uint64(1), Id: &id, Donor: &donor.cfg.Alias}))
		if err != nil {
			s.t.Fatal(err)
		}
	}
	waitFinished := func(id string, phases ...tabletv1.ClonePhase) {
		s.t.Helper()
		m.wait("the end of "+id, func(st *tabletv1.FullStatus) bool {
			for _, p := range phases {
				if st.GetClone().GetId() == id && st.GetClone().GetPhase() == p {
					return true
				}
			}
			return false
		})
		if n := s.count(m); n != "2" {
			s.t.Errorf("after %s the tablet has %s rows", id, n)
		}
	}
	// A clone may finish before it is interrupted.
	const phaseFailed, phaseReady = tabletv1.ClonePhase_CLONE_PHASE_FAILED, tabletv1.ClonePhase_CLONE_PHASE_READY
	begin("donor dies")
	if err := donor.server().Kill(); err != nil {
		s.t.Fatal(err)
	}
	waitFinished("donor dies", phaseFailed, phaseReady)
	donor.wait("the donor to be back", replicating(s.tablets[0], true))
	begin("agent restarts")
	m.kill()
	m.start()
	m.wait("the agent to know its role", func(st *tabletv1.FullStatus) bool { return st.Fenced != nil })
	waitFinished("agent restarts", phaseFailed, phaseReady)
	begin("given up")
	if _, err := m.client.AbandonClone(ctx,
		connect.NewRequest(&tabletv1.AbandonCloneRequest{Id: new("given up")})); err != nil {
		s.t.Fatal(err)
	}
	waitFinished("given up", phaseFailed)
}

// checkPromoteClone promotes the cloned server and verifies that the other tablets replicate from
// it.
func checkPromoteClone(s *shard, a, b, c *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	if _, err := a.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)})); err != nil {
		s.t.Fatal(err)
	}
	s.waitSameRows(a, c)
	s.setPrimary(2, c.cfg.Alias)
	c.wait("the copied server to open", writable)
	s.mustExec(c, "INSERT INTO t VALUES (4)")
	for _, m := range []*member{a, b} {
		m.wait("replication from the cloned server", replicating(c, true))
	}
	s.waitSameRows(c, a, b)
}
