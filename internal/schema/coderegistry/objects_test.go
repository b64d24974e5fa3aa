package coderegistry_test

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

var shop = coderegistry.Database{Name: "shop", DBName: "shop"}

// object returns what an agent reports about an object of ann. A trigger is on the table t.
func object(kind, name, rest string) *stored.Object {
	o := &stored.Object{
		Kind: &kind, Name: &name, Definer: new("ann@%"), CharacterSetClient: new("utf8mb4"),
		CollationConnection: new("c"), Sql: []byte("CREATE DEFINER=`ann`@`%` " + kind + " `" + name + "` " + rest),
	}
	if kind == stored.Trigger {
		o.Table = new("t")
	}
	return o
}

func (r registry) vouch(objects ...*stored.Object) *coderegistry.Refusal {
	r.t.Helper()
	err := coderegistry.Vouch(r.t.Context(), r.topo, shop, objects, nil)
	refusal, isRefused := errors.AsType[*coderegistry.Refusal](err)
	if err != nil && !isRefused {
		r.t.Fatal(err)
	}
	return refusal
}

func (r registry) has(o *stored.Object) bool { return r.vouch(o) == nil }

func TestOnlyTheDefinedObjectIsCopied(t *testing.T) {
	long := "BEGIN " + strings.Repeat("DO 1; ", 5000) + "DO 2; END"
	for _, c := range []struct {
		kind, defined, printed string
		// forgeries has pairs of an old and a new text.
		forgeries []string
	}{
		{stored.Procedure, "(n int) " + long, "(IN n int)\n" + long, []string{
			"DO 2", "DO 3", "n int", "n text", "n int", "n int DEFAULT (f())", "DO 2", "DO 2 /*M! , f() */",
			"2; END", "2; END /*M! ; DO f() */", "(IN", "/*!80400 (m int) DO f() # */\n(IN",
			"DO 2", "DO 2 " + onRealVersions(", f()"), "(IN", "(" + onRealVersions("m int,") + "IN",
		}},
		{stored.Function, "() RETURNS integer RETURN 1", "() RETURNS int(11)\n RETURN 1", []string{
			"RETURN 1", "RETURN 2", "\n", " SQL SECURITY INVOKER ",
		}},
		{stored.Trigger, "AFTER INSERT ON t FOR EACH ROW DO 1",
			"AFTER INSERT ON `t` FOR EACH ROW " + catalog.InertPrefix + "DO 1" + catalog.InertSuffix,
			[]string{"AFTER", "BEFORE", "INSERT", "DELETE", "`t`", "`u`", "`t`", "`other`.`t`", "DO 1", "DO 2",
				"DO 1" + catalog.InertSuffix, "/* *" + catalog.InertSuffix + "/ DO 1 # */ DO f();/*!*/ END WHILE"}},
		{stored.Event, "ON SCHEDULE AT NOW() DO DO 1", "ON SCHEDULE AT '2030-01-01' ENABLE DO DO 1",
			[]string{"'2030-01-01'", "f()"}},
		{stored.View, "AS WITH c AS (SELECT * FROM t) SELECT g(a), NOW() FROM c JOIN other.u WITH CHECK OPTION",
			"AS with c(a) as (select `t`.`a` from `shop`.`t`) select `g`(`a`), current_timestamp() " +
				"from (`c` join `other`.`u`) WITH CASCADED CHECK OPTION",
			[]string{
				"`shop`.`t`", "`other`.`t`", "`other`.`u`", "`u`", "`g`(", "f(", "`g`(", "`other`.`g`(",
				"`g`(", "only_in_target(",
				"current_timestamp()", "(select 1 from secret)", "current_timestamp()", "nextval(`s`)",
				"`c` join", "`c` FOR SYSTEM_TIME AS OF (select 1 from secret) join",
				"`c` join", "`c` /*M! , secret */ join",
				"`c` join", "`c` /*!80400 , secret */ join",
				"`c` join", "`c` " + onRealVersions(", secret") + " join",
				" WITH CASCADED CHECK OPTION", "", "OPTION", "OPTION; DO 1",
			}},
	} {
		r := newRegistry(t)
		r.define("ann", "utf8mb4", "CREATE FUNCTION f() RETURNS int RETURN 1")
		if r.has(object(c.kind, "x", c.printed)) {
			t.Errorf("a %s is copied before its definition", c.kind)
		}
		r.define("ann", "utf8mb4", "CREATE "+c.kind+" x "+c.defined)
		if !r.has(object(c.kind, "x", c.printed)) {
			t.Errorf("the genuine %s is refused", c.kind)
		}
		forgeries := append(c.forgeries, "`ann`", "`root`", "`x`", "`y`", "`x`", "`other`.`x`", "CREATE", "GRANT",
			"`%`", "`localhost`", "CREATE", "/*1234 USER thief # */ CREATE")
		for i := 0; i < len(forgeries); i += 2 {
			o := object(c.kind, "x", c.printed)
			o.Sql = []byte(strings.Replace(string(o.GetSql()), forgeries[i], forgeries[i+1], 1))
			if r.has(o) {
				t.Errorf("a %s with %q in place of %q is copied", c.kind, forgeries[i+1], forgeries[i])
			}
		}
		o := object(c.kind, "x", c.printed)
		o.CharacterSetClient = new("gbk")
		if r.has(o) {
			t.Errorf("a %s in another character set is copied", c.kind)
		}
	}
}

// With a host that no user has, the copy would pass to the owner of the database.
func TestDefinerOnSourceKeepsItsHost(t *testing.T) {
	r := newRegistry(t)
	source := coderegistry.Database{Name: "shop", DBName: "shop", OnSource: true}
	genuine := object(stored.Procedure, "p", "() DO 1")
	if err := coderegistry.RegisterObjects(t.Context(), r.topo, source, []*stored.Object{genuine}); err != nil {
		t.Fatal(err)
	}
	forged := stored.Destination{}.Translate(genuine, "ann@nowhere")
	for o, isGenuine := range map[*stored.Object]bool{genuine: true, forged: false} {
		err := coderegistry.Vouch(t.Context(), r.topo, source, []*stored.Object{o}, nil)
		if (err == nil) != isGenuine {
			t.Errorf("%s: %v", o.GetSql(), err)
		}
	}
}

// Each forgery has the tokens of the genuine text, but not for the server that would get it.
func TestTextThatServersReadDifferently(t *testing.T) {
	for _, c := range []struct{ charset, sqlMode, genuine, forged string }{
		{"gbk", "", "DO '\xb0\xa1\\', f() #'", "DO '\xb0\\', f() #'"},
		{"latin1", "", "DO a\xe9OR\xe9b", "DO a\xa0OR\xa0b"},
		{"utf8mb4", "MSSQL", "DO [a b]", "DO [a /* ], f(), [ */ b]"},
		{"utf8mb4", "", "DO /*+ NO_BNL() */ 1", "DO /* /*+ NO_BNL() */ 1"},
		{"utf8mb4", "", "DO /*M! 1, */ 2 /* kept by MySQL */, 3", "DO # /*M! 1, */\n 2, 3"},
	} {
		procedure := func(body string) *stored.Object {
			o := object(stored.Procedure, "p", "() "+body)
			o.CharacterSetClient, o.SqlMode = &c.charset, &c.sqlMode
			return o
		}
		r, genuine := newRegistry(t), procedure(c.genuine)
		if err := coderegistry.RegisterObjects(t.Context(), r.topo, shop, []*stored.Object{genuine}); err != nil {
			t.Fatal(err)
		}
		if !r.has(genuine) {
			t.Errorf("%q is refused", c.genuine)
		}
		if r.has(procedure(c.forged)) {
			t.Errorf("%q is copied", c.forged)
		}
	}
}

// An account of an import's source is not the cluster's user with its name.
func TestRecordsOfSourceStayApart(t *testing.T) {
	r, source := newRegistry(t), coderegistry.Database{Name: "shop", DBName: "shop", OnSource: true}
	o := object(stored.Procedure, "p", "() DO 1")
	if err := coderegistry.RegisterObjects(t.Context(), r.topo, source, []*stored.Object{o}); err != nil {
		t.Fatal(err)
	}
	if r.has(o) {
		t.Error("a shard may copy it")
	}
	for body, isGenuine := range map[string]bool{"DO 1": true, "DO 2": false} {
		code := catalog.Routine{
			Kind: catalog.Procedure, Name: "p", Definer: "ann@%", Body: body,
			Charsets: catalog.CodeCharsets{Client: "utf8mb4", Connection: "c"},
		}
		r.expect(false, "shop", code)
		if err := r.asked.CheckOnSource(t.Context(), "shop", &code, false); (err == nil) != isGenuine {
			t.Errorf("%s: got %v", body, err)
		}
	}
}

func TestSequenceMustBeOne(t *testing.T) {
	forged := &stored.Object{Kind: new(stored.Sequence), Name: new("s"), Sql: []byte("DROP DATABASE shop")}
	r := newRegistry(t)
	if coderegistry.Vouch(t.Context(), r.topo, shop, []*stored.Object{forged}, nil) == nil {
		t.Error("it is copied")
	}
}

func TestRecordsFollowRenames(t *testing.T) {
	r := newRegistry(t)
	r.define("ann", "utf8mb4", "CREATE TRIGGER x AFTER INSERT ON A FOR EACH ROW DO 1")
	r.define("ann", "utf8mb4", "CREATE VIEW old AS SELECT 1")
	tree, err := parse.Parse([]byte("RENAME TABLE a TO b, b TO t, old TO v"), parse.Mode{})
	records, readErr := coderegistry.Read(t.Context(), r.topo, "shop")
	renames := coderegistry.RenamesOf(ddl.Of(tree), func(string) string { return "shop" })
	if err := errors.Join(err, readErr, records.RegisterRenames(t.Context(), r.topo, renames)); err != nil {
		t.Fatal(err)
	}
	trigger := object(stored.Trigger, "x", "AFTER INSERT ON t FOR EACH ROW DO 1")
	view := object(stored.View, "v", "AS select 1")
	if refusal := r.vouch(trigger, view); refusal != nil {
		t.Error(refusal)
	}
}

func TestAccept(t *testing.T) {
	r := newRegistry(t)
	shown := []*stored.Object{object(stored.Procedure, "p", "() DO 1"), object(stored.View, "v", "AS unknown syntax")}
	swapped := object(stored.Procedure, "p", "() DO 2")
	digestOf := func(objects ...*stored.Object) string {
		return regexp.MustCompile(`[0-9a-f]{24}`).FindString(r.vouch(objects...).Remedy)
	}
	accept := func(digest string, dryRun bool) error {
		_, err := coderegistry.Accept(t.Context(), r.topo, "shop", digest, dryRun)
		return err
	}
	digest := digestOf(shown...)
	if err := accept(digest, true); err != nil || r.has(swapped) || r.has(shown[0]) {
		t.Errorf("the dry run has failed or has registered code: %v", err)
	}
	digestOf(swapped)
	if accept(digest, false) == nil {
		t.Error("the digest of one text accepts another")
	}
	if err := accept(digestOf(shown...), false); err != nil {
		t.Fatal(err)
	}
	if !r.has(shown[0]) || !r.has(shown[1]) || r.has(swapped) {
		t.Error("other code than the accepted one is registered")
	}
}
