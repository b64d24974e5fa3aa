package placement

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// mover takes one table through the three changes of a move.
type mover struct {
	t      *testing.T
	c      *cluster
	table  string
	target Target
}

func (c *cluster) mover(t *testing.T, table string, by parse.ShardBy) mover {
	t.Helper()
	target, err := Resolve(c.Schema, "shop", table, &by)
	if err != nil {
		t.Fatal(err)
	}
	return mover{t, c, table, target}
}

// apply requires a change to convert exactly the given keys, such as "k remote".
func (m mover) apply(change *Change, err error, want []string) {
	m.t.Helper()
	if err != nil || len(change.Obstacles) > 0 {
		m.t.Fatalf("got %+v, %v", change, err)
	}
	var got []string
	for _, k := range change.Conversions {
		got = append(got, k.Key+map[bool]string{true: " remote", false: " local"}[k.ToRemote])
	}
	if !slices.Equal(got, want) {
		m.t.Errorf("table %s: converts %q, want %q", m.table, got, want)
	}
	m.c.Schema = change.After
}

func (m mover) hold(want ...string) {
	m.t.Helper()
	change, err := PlanHold(m.c.Schema, "shop", "shop."+m.table, Goal{m.table, m.target})
	m.apply(change, err, want)
}

// cutOver must never convert a key.
func (m mover) cutOver() {
	m.t.Helper()
	change, err := PlanMove(m.c.Schema, "shop", Goal{m.table, m.target})
	m.apply(change, err, nil)
}

func (m mover) release(want ...string) {
	m.t.Helper()
	change, err := PlanRelease(m.c.Schema, "shop", m.table)
	m.apply(change, err, want)
	if state, isMarked := m.c.VSchema.Database("shop").Document().Moving[m.table]; isMarked {
		m.t.Errorf("table %s keeps the mark %+v", m.table, state)
	}
}

func shardBy(column string) parse.ShardBy {
	return parse.ShardBy{Columns: []parse.Ident{{Name: column}}}
}

func newParentAndChild(t *testing.T, action string) *cluster {
	c := newCluster(t, catalogtest.MySQL, `{"sharded": true}`)
	c.mustRun(t, "CREATE TABLE p (id INT PRIMARY KEY)",
		"CREATE TABLE c (id INT PRIMARY KEY, p INT, CONSTRAINT k FOREIGN KEY (p) REFERENCES p (id) "+action+")")
	return c
}

func TestKeysFollowOneMoveAfterAnother(t *testing.T) {
	c := newParentAndChild(t, "")
	parent := c.mover(t, "p", shardBy("id"))
	parent.hold("k remote")
	parent.hold("k remote") // a server may still have it
	parent.cutOver()
	parent.release()

	child := c.mover(t, "c", shardBy("p"))
	child.hold("k remote")
	child.cutOver()
	child.release("k local")
}

func TestKeyStaysRemoteUntilBothMovesEnd(t *testing.T) {
	c := newParentAndChild(t, "ON DELETE CASCADE")
	parent, child := c.mover(t, "p", shardBy("id")), c.mover(t, "c", shardBy("p"))
	parent.hold("k remote")
	child.hold("k remote")
	child.cutOver()
	parent.cutOver()
	parent.release()
	child.release("k local")
}

func TestCanceledMoveRestoresTheVSchema(t *testing.T) {
	c := newParentAndChild(t, "")
	before := c.VSchema.Database("shop").Document().Encode()
	parent := c.mover(t, "p", shardBy("id"))
	parent.hold("k remote")
	parent.release("k local")
	if after := c.VSchema.Database("shop").Document().Encode(); after != before {
		t.Errorf("got %s, want %s", after, before)
	}
}

// A reference parent fits any child, so only a cascade needs the gateways during the copy.
func TestOnlyCascadesAreHeld(t *testing.T) {
	for action, wants := range map[string][2][]string{"": {}, "ON DELETE CASCADE": {{"k remote"}, {"k local"}}} {
		c := newCluster(t, catalogtest.MySQL, `{"sharded": true}`)
		c.mustRun(t, "CREATE TABLE p (id INT PRIMARY KEY) SHARD BY REFERENCE",
			"CREATE TABLE c (id INT PRIMARY KEY, p INT, CONSTRAINT k FOREIGN KEY (p) REFERENCES p (id) "+action+")")
		child := c.mover(t, "c", shardBy("id"))
		child.hold(wants[0]...)
		child.cutOver()
		child.release(wants[1]...)
	}
}

func TestCascadesWithinAGroup(t *testing.T) {
	const deletes = "ON DELETE CASCADE"
	for name, tc := range map[string]struct {
		action, setup string
		parent        parse.ShardBy
		isFollowed    bool
	}{
		"an audit table": {deletes, "CREATE TRIGGER g AFTER UPDATE ON p FOR EACH ROW " +
			"INSERT INTO c (p, n) VALUES (NEW.id, 1)", shardBy("id"), true},
		"updates": {deletes + " ON UPDATE CASCADE", "", shardBy("id"), false},
		"apart":   {deletes, "", shardBy("n"), false},
		"a further cascade": {deletes, "ALTER TABLE c ADD up INT, ADD FOREIGN KEY (p, up) REFERENCES c (p, n) " +
			deletes, shardBy("id"), false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, catalogtest.MySQL, `{"sharded": true}`)
			c.mustRun(t, "CREATE TABLE p (id INT PRIMARY KEY, n INT)", "CREATE TABLE c (p INT, n INT, "+
				"PRIMARY KEY (p, n), CONSTRAINT k FOREIGN KEY (p) REFERENCES p (id) "+tc.action+")")
			if tc.setup != "" {
				c.mustRun(t, tc.setup)
			}
			child := c.mover(t, "c", shardBy("p"))
			goals := []Goal{{"c", child.target}, {"p", c.mover(t, "p", tc.parent).target}}
			hold, err := PlanHold(c.Schema, "shop", "shop.c", goals...)
			if err != nil || len(hold.Obstacles) > 0 {
				t.Fatalf("got %+v, %v", hold, err)
			}
			isFollowed, staysLocal := len(hold.Moves[0].Followed) > 0, len(hold.Conversions) == 0
			if isFollowed != tc.isFollowed || staysLocal != tc.isFollowed {
				t.Errorf("follows %v and converts %v", hold.Moves[0].Followed, hold.Conversions)
			}
			cutover, err := PlanMove(hold.After, "shop", goals...)
			child.apply(cutover, err, nil)
		})
	}
}
