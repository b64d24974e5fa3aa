package coderegistry_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// registry is a Registry on a store in memory, for the database shop.
type registry struct {
	t     *testing.T
	topo  *topo.Topo
	asked *coderegistry.Registry
}

func newRegistry(t *testing.T) registry {
	store := mem.New()
	t.Cleanup(func() { _ = store.Close() })
	top := topo.New(store)
	return registry{t, top, coderegistry.New(top)}
}

func (r registry) define(definer, charset, sql string) {
	r.t.Helper()
	if err := r.register(definer, charset, sql, nil); err != nil {
		r.t.Fatal(err)
	}
}

// alterEvent registers a statement on an inert event, which its server prints with a body.
func (r registry) alterEvent(definer, sql, body string) error {
	r.t.Helper()
	present := object(catalog.Event, "e", "ON SCHEDULE EVERY 1 SECOND ENABLE DO "+body)
	present.Inert = new(true)
	return r.register(definer, "utf8mb4", sql, present)
}

func (r registry) register(definer, charset, sql string, present *tabletv1.StoredObject) error {
	r.t.Helper()
	mode := parse.Mode{Version: 80400}
	tree, err := parse.Parse([]byte(sql), mode)
	if err != nil || !coderegistry.Concerns(ddl.Of(tree)) {
		r.t.Fatalf("%s: no definition: %v", sql, err)
	}
	return coderegistry.Register(r.t.Context(), r.topo, coderegistry.Statement{
		Database: "shop", DBName: "shop", DefaultDBName: "shop", SQL: []byte(sql), Tree: ddl.Of(tree), Mode: mode,
		Settings: coderegistry.Settings{Charset: charset, Collation: "c"}, Definer: definer,
		ReadEvent: func(context.Context) (*tabletv1.StoredObject, error) { return present, nil },
	})
}

func (r registry) expect(want bool, database string, code catalog.Routine) {
	r.t.Helper()
	code.Charsets.Client = cmp.Or(code.Charsets.Client, "utf8mb4")
	code.Charsets.Connection = cmp.Or(code.Charsets.Connection, "c")
	err := r.asked.Check(r.t.Context(), database, &code, "", false)
	if err != nil && !errcode.Has(err, errcode.UnregisteredCode) {
		r.t.Fatal(err)
	}
	if isRegistered := err == nil; isRegistered != want {
		r.t.Errorf("%+v in %s: registered is %v", code, database, isRegistered)
	}
}

// onRealVersions hides code from the lowest and the highest versions, but from no server.
func onRealVersions(code string) string { return "/*!999998 # */ /*!50001 " + code + " */ /*\n*/" }

func TestOnlyTheDefinedCodeIsRegistered(t *testing.T) {
	r := newRegistry(t)
	r.define("ann", "utf8mb4", "CREATE PROCEDURE p(n int) /* why */ DELETE FROM t /*!50001 WHERE é = n */")
	genuine := catalog.Routine{
		Kind: catalog.Procedure, Name: "P", Definer: "ann@%", Body: "DELETE FROM t  WHERE é = n ",
		Params: []catalog.Param{{Name: "n"}},
	}
	r.expect(true, "shop", genuine)
	r.expect(false, "other", genuine)
	for _, forge := range []func(*catalog.Routine){
		func(c *catalog.Routine) { c.Definer = "root@%" },
		func(c *catalog.Routine) { c.Invoker = true },
		func(c *catalog.Routine) { c.Name = "q" },
		func(c *catalog.Routine) { c.SQLMode = "PIPES_AS_CONCAT" },
		func(c *catalog.Routine) { c.Charsets.Client = "gbk" },
		func(c *catalog.Routine) { c.Charsets.Connection = "other" },
		func(c *catalog.Routine) { c.Body = "DELETE /*+ SET_VAR(sql_mode = '') */ FROM t WHERE é = n" },
		func(c *catalog.Routine) { c.Body = "DELETE /*vt+ PRIORITY=0 */ FROM t WHERE é = n" },
		func(c *catalog.Routine) { c.Kind = catalog.Event },
		func(c *catalog.Routine) { c.Params = []catalog.Param{{Name: "é"}} },
		func(c *catalog.Routine) { c.Body = "DELETE FROM t WHERE ü = n" },
		func(c *catalog.Routine) { c.Body += "OR 1" },
		func(c *catalog.Routine) { c.Body = "DELETE FROM t /*!999998 WHERE é = n */" },
		func(c *catalog.Routine) { c.Body += "/*!99999 OR 1 */" },
		func(c *catalog.Routine) { c.Body += "/*!999999 OR 1 */" },
		func(c *catalog.Routine) { c.Body += "/*! ' */ OR 1" },
		func(c *catalog.Routine) { c.Body += onRealVersions("OR 1") },
		func(c *catalog.Routine) { c.Body = "DELETE FROM t /*! WHERE /* */ é = n */" },
	} {
		forged := genuine
		forge(&forged)
		r.expect(false, "shop", forged)
	}
}

func TestOnlyTheDefinedTriggerIsRegistered(t *testing.T) {
	r := newRegistry(t)
	r.define("ann", "utf8mb4", "CREATE TRIGGER take AFTER INSERT ON sale FOR EACH ROW DELETE FROM depot.stock")
	genuine := catalog.Trigger{
		Name: "take", Timing: "AFTER", Event: "INSERT", Body: "DELETE FROM depot.stock", Definer: "ann@%",
		Charsets: catalog.CodeCharsets{Client: "utf8mb4", Connection: "c"},
	}
	check := func(table string, trigger catalog.Trigger) error {
		return r.asked.CheckTrigger(t.Context(), "shop", table, &trigger, false)
	}
	if err := check("sale", genuine); err != nil {
		t.Error(err)
	}
	if check("other", genuine) == nil {
		t.Error("the trigger passes on another table")
	}
	for _, forge := range []func(*catalog.Trigger){
		func(c *catalog.Trigger) { c.Definer = "root@%" },
		func(c *catalog.Trigger) { c.Timing = "BEFORE" },
		func(c *catalog.Trigger) { c.Event = "DELETE" },
		func(c *catalog.Trigger) { c.Body += " LIMIT 1" },
		func(c *catalog.Trigger) { c.Body += "/*!99999 LIMIT 1 */" },
	} {
		forged := genuine
		forge(&forged)
		if err := check("sale", forged); !errcode.Has(err, errcode.UnregisteredCode) {
			t.Errorf("%+v: got %v", forged, err)
		}
	}
}

func TestConvertedCodeIsRegistered(t *testing.T) {
	for _, c := range []struct{ charset, sent, reported string }{
		{"latin1", "DO '\xe9'", "DO 'é'"},
		{"latin1", "DO 'é'", "DO 'Ã©'"},
		{"utf8mb4", "DO '😀?'", "DO '??'"},
		{"utf8mb4", "DO _latin1'é'", "DO _latin1'Ã©'"},
	} {
		r := newRegistry(t)
		r.define("ann", c.charset, "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO "+c.sent)
		event := catalog.Routine{Kind: catalog.Event, Name: "e", Definer: "ann@%", Body: c.reported}
		event.Charsets.Client = c.charset
		r.expect(true, "shop", event)
		event.Body += ", 1"
		r.expect(false, "shop", event)
	}
}

func TestManyNamesBeyondASCII(t *testing.T) {
	r := newRegistry(t)
	for i := range rune(100) {
		r.define("ann", "utf8mb4", fmt.Sprintf("CREATE PROCEDURE %c() DO %d", '一'+i, i))
	}
	r.expect(true, "shop", catalog.Routine{Kind: catalog.Procedure, Name: "一", Definer: "ann@%", Body: "DO 0"})
}

func TestAlterKeepsTheBody(t *testing.T) {
	r := newRegistry(t)
	r.define("ann", "utf8mb4", "CREATE EVENT e ON SCHEDULE EVERY 1 SECOND DO DO 1")
	if err := r.alterEvent("bob", "ALTER EVENT e RENAME TO f", "DO 1"); err != nil {
		t.Fatal(err)
	}
	r.expect(true, "shop", catalog.Routine{Kind: catalog.Event, Name: "f", Definer: "bob@%", Body: "DO 1"})
	r.expect(false, "shop", catalog.Routine{Kind: catalog.Event, Name: "f", Definer: "bob@%", Body: "DO 3"})
	r.expect(false, "shop", catalog.Routine{Kind: catalog.Event, Name: "e", Definer: "bob@%", Body: "DO 1"})

	r.define("ann", "utf8mb4", "CREATE PROCEDURE p() SQL SECURITY INVOKER DO 1")
	procedure := catalog.Routine{Kind: catalog.Procedure, Name: "p", Definer: "ann@%", Body: "DO 1"}
	r.define("bob", "utf8mb4", "ALTER PROCEDURE p COMMENT 'x'")
	r.expect(false, "shop", procedure)
	r.define("bob", "utf8mb4", "ALTER PROCEDURE p SQL SECURITY DEFINER")
	r.expect(true, "shop", procedure)
}

func TestAlterRevivesNoEarlierBody(t *testing.T) {
	for _, c := range []struct {
		name, reported string
		isInDoubt      bool
	}{
		{"e", "DO 2", false},
		{"一", "DO 2", false},
		// Either the second definition has failed, or the server lies.
		{"e", "DO 1", true},
		{"e", "DO 3", true},
	} {
		r := newRegistry(t)
		for i, name := range []string{c.name, c.name, "二"} {
			r.define("ann", "utf8mb4", fmt.Sprintf("CREATE EVENT %s ON SCHEDULE EVERY 1 SECOND DO DO %d", name, i+1))
		}
		err := r.alterEvent("root", "ALTER EVENT "+c.name+" ENABLE", c.reported)
		if errors.Is(err, coderegistry.ErrBodyInDoubt) != c.isInDoubt {
			t.Errorf("%+v: got %v", c, err)
		}
		if err := r.alterEvent("root", "ALTER EVENT "+c.name+" DISABLE", c.reported); err != nil {
			t.Errorf("%+v: it cannot be disabled: %v", c, err)
		}
		for _, body := range []string{"DO 1", "DO 2", "DO 3"} {
			event := catalog.Routine{Kind: catalog.Event, Name: c.name, Definer: "root@%", Body: body}
			r.expect(body == "DO 2" && !c.isInDoubt, "shop", event)
		}
	}

	r := newRegistry(t)
	r.define("root", "utf8mb4", "CREATE PROCEDURE p() SQL SECURITY INVOKER DO 1") // and dropped
	r.define("ann", "utf8mb4", "CREATE PROCEDURE p() SQL SECURITY INVOKER DO 2")
	r.define("ann", "utf8mb4", "ALTER PROCEDURE p SQL SECURITY DEFINER")
	r.expect(false, "shop", catalog.Routine{Kind: catalog.Procedure, Name: "p", Definer: "root@%", Body: "DO 1"})
}

func TestPrune(t *testing.T) {
	r := newRegistry(t)
	define := func(name string) { r.define("ann", "utf8mb4", "CREATE PROCEDURE "+name+"() DO 1") }
	expect := func(want bool, name string) {
		t.Helper()
		r.expect(want, "shop", catalog.Routine{Kind: catalog.Procedure, Name: name, Definer: "ann", Body: "DO 1"})
	}
	var failure error
	pruner := coderegistry.Pruner{Topo: r.topo}
	pruner.Objects = func(context.Context, string) ([]*tabletv1.StoredObject, error) {
		return []*tabletv1.StoredObject{{Kind: new(catalog.Procedure), Name: new("Kept")}}, failure
	}
	prune := func(hour time.Duration) {
		t.Helper()
		if err := pruner.Prune(t.Context(), time.Unix(0, 0).Add(hour*time.Hour)); !errors.Is(err, failure) {
			t.Fatal(err)
		}
	}
	define("kept")
	define("dropped")
	define("again")
	prune(0)
	failure = errors.New("the home is down")
	prune(30)
	failure = nil
	prune(31)
	prune(55)
	expect(true, "dropped")
	define("again")
	prune(56)
	expect(true, "kept")
	expect(true, "again")
	expect(false, "dropped")
}
