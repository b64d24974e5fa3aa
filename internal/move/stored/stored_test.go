package stored

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func object(kind, name, rest string) *Object {
	o := &Object{
		Kind: &kind, Name: &name, Definer: new("root@localhost"),
		Sql: []byte("CREATE DEFINER=`root`@`localhost` " + kind + " `" + name + "` " + rest),
	}
	if _, table, ok := strings.Cut(rest, " ON "); ok && kind == Trigger {
		o.Table = new(strings.Fields(table)[0])
	}
	return o
}

func TestSelect(t *testing.T) {
	source := &tabletv1.ReadObjectsResponse{
		Tables: []string{"item", "status", "log"}, Databases: []string{"reports"},
		Objects: []*Object{
			object(View, "a_outer", "AS select `x`.`status` from (`b_inner` `x` join `item` on (1))"),
			object(View, "b_inner", "AS select vat(id) AS `status`, log(2) from `old`.`item`"),
			object(Function, "VAT", "(x INT) RETURNS INT RETURN x"),
			object(Function, "unused", "() RETURNS INT RETURN 1"),
			object(Procedure, "stays",
				"() INSERT INTO log (item) SELECT 1 FROM status ON DUPLICATE KEY UPDATE item = 1"),
			object(Procedure, "both", "() BEGIN CALL stays; DELETE FROM item; END"),
			object(Procedure, "listed", "() UPDATE item JOIN item i ON 1, status SET n = 1"),
			object(Procedure, "dynamic", "() BEGIN PREPARE s FROM 'DELETE FROM old.item'; EXECUTE s; END"),
			object(Trigger, "into_item", "AFTER INSERT ON log FOR EACH ROW REPLACE item VALUES (1)"),
			object(Trigger, "own", "BEFORE INSERT ON item FOR EACH ROW SET NEW.status = REPLACE(NEW.log, 1, 2)"),
			object(Event, "foreign", "ON SCHEDULE EVERY 1 DAY ENABLE DO INSERT INTO reports.log SELECT id FROM item"),
		},
	}
	s := Select(source, Scope{From: "old", To: "new", Tables: []string{"item"}})
	var moved, refused []string
	for _, o := range s.Objects {
		moved = append(moved, o.GetName()+map[bool]string{true: " (shared)"}[s.Shared[IDOf(o)]])
	}
	for _, o := range s.Obstacles {
		refused = append(refused, o.GetObject())
	}
	if want := []string{"VAT (shared)", "b_inner", "a_outer", "own"}; !slices.Equal(moved, want) {
		t.Errorf("moved %q, want %q", moved, want)
	}
	if want := []string{
		"procedure both", "procedure listed", "trigger into_item", "procedure dynamic", "event foreign",
	}; !slices.Equal(refused, want) {
		t.Errorf("refused %q, want %q", refused, want)
	}
	s = Select(source, Scope{From: "old", To: "old", Tables: source.GetTables(), Everything: true})
	if len(s.Objects) != len(source.GetObjects())-1 || s.Shared[ID{Function, "vat"}] {
		t.Errorf("moved %d objects of a whole database, and shared %v", len(s.Objects), s.Shared)
	}
}

func TestSelectAcrossDatabases(t *testing.T) {
	source := &tabletv1.ReadObjectsResponse{Databases: []string{"moves", "stays"}, Objects: []*Object{
		object(View, "direct", "AS select id from moves.t"),
		object(View, "indirect", "AS select id from direct"),
		object(View, "refused", "AS select id from stays.t"),
	}}
	s := Select(source, Scope{
		From: "own", To: "own", Everything: true, MovesDatabase: func(name string) bool { return name == "moves" },
	})
	if len(s.Objects) != 2 || len(s.Obstacles) != 1 || s.Obstacles[0].GetObject() != "view refused" {
		t.Errorf("moved %v and refused %v", s.Objects, s.Obstacles)
	}
	for _, name := range []string{"direct", "indirect"} {
		if got := s.Databases[ID{View, name}]; !slices.Equal(got, []string{"moves"}) {
			t.Errorf("view %s uses %q", name, got)
		}
	}
}

func TestSelectRefusesSystemDatabases(t *testing.T) {
	for _, database := range []string{"mysql", "performance_schema", "sys", "information_schema"} {
		view := object(View, "v", "AS select 1 from "+database+".t")
		source := &tabletv1.ReadObjectsResponse{Objects: []*Object{view}}
		s := Select(source, Scope{From: "old", To: "new", Everything: true})
		if got, want := len(s.Obstacles) > 0, database != "information_schema"; got != want {
			t.Errorf("a view on %s has obstacles %v", database, s.Obstacles)
		}
	}
}

func TestSelectRefusesMixedCharsets(t *testing.T) {
	for _, test := range []struct {
		charset, rest string
		isRefused     bool
	}{
		{"latin1", "() COMMENT '\u00e9' DO '\xe9'", true},
		{"latin1", "() DO '\xe9'", false},
		{"utf8mb4", "() COMMENT '\u00e9' DO '\u00e9'", false},
	} {
		procedure := object(Procedure, "p", test.rest)
		procedure.CharacterSetClient = &test.charset
		source := &tabletv1.ReadObjectsResponse{Objects: []*Object{procedure}}
		s := Select(source, Scope{From: "old", To: "new", Everything: true})
		if (len(s.Obstacles) > 0) != test.isRefused {
			t.Errorf("%q in %s has the obstacles %v", test.rest, test.charset, s.Obstacles)
		}
	}
}

func TestTranslate(t *testing.T) {
	to := Destination{From: "shop", To: "new", Names: map[string]bool{"shop": true, "item": true}, MySQL8: true}
	o := object(Event, "enable", "ON SCHEDULE EVERY 1 DAY DISABLE ON SLAVE COMMENT 'x' DO "+
		"UPDATE `shop`.item, shop.shop SET shop.id = 'shop.item', enable = shop.shop.item")
	o.SqlMode = new("NO_AUTO_CREATE_USER,NO_ZERO_DATE")
	got := to.Translate(o, "a@b@%")
	want := "CREATE DEFINER=`a@b`@`%`  EVENT `enable` ON SCHEDULE EVERY 1 DAY DISABLE COMMENT 'x' DO " +
		"UPDATE `new`.item, `new`.shop SET shop.id = 'shop.item', enable = `new`.shop.item"
	if string(got.GetSql()) != want || got.GetSqlMode() != "NO_ZERO_DATE" {
		t.Errorf("got %s in mode %s, want\n%s", got.GetSql(), got.GetSqlMode(), want)
	}
	to.From, to.To = to.To, to.From
	if back := to.Translate(got, o.GetDefiner()); !SameCode(back, o) || SameCode(got, o) {
		t.Errorf("got %s after translating it back", back.GetSql())
	}
}

func FuzzSelect(f *testing.F) {
	f.Add("() BEGIN CALL a.b; INSERT INTO d.t (a) SELECT f(1) FROM (t, u)); END DISABLE ON")
	f.Fuzz(func(_ *testing.T, body string) {
		source := &tabletv1.ReadObjectsResponse{Tables: []string{"t"}, Objects: []*Object{object(Event, "e", body)}}
		for _, o := range Select(source, Scope{From: "d", To: "e", Tables: []string{"t"}, Everything: true}).Objects {
			SameCode(o, Destination{From: "d", To: "e", Names: Names(source)}.Translate(o, "a@b"))
		}
	})
}

func TestSelectSequences(t *testing.T) {
	source := &tabletv1.ReadObjectsResponse{Tables: []string{"item", "log"}, Objects: []*Object{
		object(Trigger, "numbered", "BEFORE INSERT ON item FOR EACH ROW SET NEW.id = NEXT VALUE FOR ids"),
		object(Sequence, "ids", ""),
		object(Sequence, "unused", ""),
	}}
	for _, tc := range []struct {
		scope          Scope
		moved, refused int
	}{
		{Scope{Tables: []string{"item"}, Everything: true, SameDatabase: true}, 3, 0},
		{Scope{Tables: []string{"item", "log"}, Everything: true}, 3, 0},
		{Scope{Tables: []string{"item"}}, 1, 1},
		{Scope{Tables: []string{"log"}, Everything: true}, 0, 0},
	} {
		if s := Select(source, tc.scope); len(s.Objects) != tc.moved || len(s.Obstacles) != tc.refused {
			t.Errorf("%+v moves %v and refuses %v", tc.scope, s.Objects, s.Obstacles)
		}
	}
}

func TestEventsWithDDL(t *testing.T) {
	for body, want := range map[string]bool{
		"TRUNCATE log": true, "RENAME TABLE a TO b": true, "CALL outer_one()": true, "CALL d.inner_one": true,
		"CALL other.harmless()": true, "BEGIN PREPARE s FROM @s; EXECUTE s; END": true,
		"CALL d.harmless()": false, "DELETE FROM log WHERE TRUNCATE(n, 0) = 'DROP'": false,
		"CREATE TEMPORARY TABLE t (n INT)": false,
	} {
		event := object(Event, "e", "ON SCHEDULE EVERY 1 DAY DO "+body)
		all := []*Object{
			object(Procedure, "inner_one", "() ALTER TABLE log DROP PARTITION p"), event,
			object(Procedure, "outer_one", "() CALL inner_one()"), object(Procedure, "harmless", "() CALL harmless()"),
		}
		if got := EventsWithDDL(all, "d"); slices.Contains(got, "e") != want {
			t.Errorf("%s: got %q", body, got)
		}
		event.Enabled = new(false)
		if got := EventsWithDDL(all, "d"); got != nil {
			t.Errorf("%s: got %q, although the event is disabled", body, got)
		}
	}
}

func TestEventsWithDDLOn(t *testing.T) {
	// The events are in d. want has the databases whose table "moved" they may change.
	for body, want := range map[string][]string{
		"TRUNCATE moved": {"d"}, "TRUNCATE log": nil, "DELETE FROM shop.moved": nil,
		"EXECUTE s": {"d"}, "CALL run('TRUNCATE shop.x')": {"d", "shop"}, "CALL shop.p()": {"d", "shop"},
		"DROP DATABASE `shop`": {"shop"}, "TRUNCATE workshop.log": nil, "ALTER TABLE log DROP shop": nil,
	} {
		all := []*Object{
			object(Event, "e", "ON SCHEDULE EVERY 1 DAY DO "+body),
			object(Procedure, "run", "(s TEXT) EXECUTE IMMEDIATE s"),
		}
		for _, target := range []string{"d", "shop"} {
			got := EventsWithDDLOn(all, "d", target, []string{"moved"})
			if slices.Contains(got, "e") != slices.Contains(want, target) {
				t.Errorf("%s, for database %s: got %q", body, target, got)
			}
		}
	}
}
