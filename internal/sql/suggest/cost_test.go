package suggest

import "testing"

// TestCosts has operations of docs/guides/capacity.md and of TestTwelveOperations, on eight shards.
func TestCosts(t *testing.T) {
	const schema = `
		9 plain (id bigint primary key, v bigint)
		9 numbered (id bigint primary key auto_increment, v int)
		9 account (id bigint primary key, code int not null unique, v int)
		9 login (id bigint primary key auto_increment, a int not null unique, b int not null unique)
		9 ticket (id bigint primary key, tag bigint, v int)
		9 doc (id bigint primary key, plain_id bigint, v int)
		9 country (id int primary key, v int)
		9 post (id bigint primary key auto_increment, plain_id bigint)
		9 reply (id bigint primary key auto_increment, post_id bigint, plain_id bigint)
		fk post.plain_id plain.id
		fk reply.post_id post.id CASCADE
		fk reply.plain_id plain.id
		fk doc.plain_id plain.id`
	in := apply(t, input(schema), &Result{Statements: []Statement{
		{SQL: "ALTER TABLE plain SHARD BY (id), numbered SHARD BY (id), account SHARD BY (id), login SHARD BY (id), " +
			"ticket SHARD BY (id), doc SHARD BY (id), country SHARD BY REFERENCE, " +
			"post SHARD BY (plain_id), reply SHARD BY (post_id)"},
		{SQL: "CREATE GLOBAL INDEX by_tag ON ticket (tag)"},
	}})
	in.NoIndexes = true
	const join = "SELECT p.v FROM doc d JOIN plain p ON p.id = d.plain_id WHERE d.id = ?"
	for query, want := range map[string]Cost{
		"SELECT v FROM plain WHERE id = ?":         {1, 0, 1},
		"SELECT v FROM plain WHERE v = ?":          {8, 0, 1},
		"SELECT v FROM country":                    {1, 0, 1},
		"INSERT INTO plain VALUES (?, ?)":          {1, 1, 1},
		"INSERT INTO plain VALUES (?, ?), (?, ?)":  {9, 3, 6},
		"INSERT INTO numbered (v) VALUES (?)":      {2, 1, 2},
		"SELECT v FROM account WHERE code = ?":     {2, 0, 1.25},
		"UPDATE account SET v = 1 WHERE code = ?":  {1.25, 1, 1.25},
		"SELECT v FROM ticket WHERE tag = ?":       {3, 0, 3},
		"UPDATE ticket SET v = 1 WHERE tag = ?":    {6, 1, 5},
		"INSERT INTO ticket VALUES (?, ?, ?)":      {4, 2, 3},
		"INSERT INTO account VALUES (?, ?, ?)":     {5, 2, 3},
		"INSERT INTO login (a, b) VALUES (?, ?)":   {8, 3, 4},
		"INSERT INTO doc VALUES (?, ?, ?)":         {8, 1, 4},
		"UPDATE doc SET plain_id = 1 WHERE id = 2": {1, 1, 1},
		"UPDATE country SET v = 1 WHERE id = ?":    {7*8 - 3, 2*8 - 1, 7},
		join:                                       {4, 0, 2},
		join + " GROUP BY p.v":                     {4, 0, 2},
		join + " ORDER BY p.v + d.v":               {5, 0, 3},

		"INSERT INTO post (plain_id) VALUES (?)":              {6, 2, 4},
		"INSERT INTO reply (post_id, plain_id) VALUES (?, ?)": {16, 2, 5},
		"DELETE FROM post WHERE id = ?":                       {11 + coldShare, 3, 9 + coldShare},
	} {
		in.Queries = []Query{{Text: query, Calls: 1}}
		if r, _ := suggest(t, in); r.Queries[0].Before != want || r.Queries[0].After != want {
			t.Errorf("got %v, want %v", r.Queries[0], want)
		}
	}
}

func TestCostsDecide(t *testing.T) {
	const parents = `
		9000 a (id bigint primary key)
		9000 b (id bigint primary key)
		9000 link (a bigint not null, b bigint not null)
		fk link.a a.id CASCADE
		fk link.b b.id CASCADE
		`
	const events = "9000 e (id bigint primary key, owner bigint not null)\n100: SELECT * FROM e WHERE owner = ?\n"
	for text, want := range map[string]string{
		// Reads by a global key cost little, but each insert claims an entry.
		events + "400: SELECT * FROM e WHERE id = ?": "e=owner",
		events + "900: INSERT INTO e VALUES (?, ?)":  "e=id",
		parents + "9: DELETE FROM a WHERE id = ?":    "a=id b=id link=a",
		parents + "9: DELETE FROM b WHERE id = ?":    "a=id b=id link=b",
		shopKeys + "9: INSERT INTO orders VALUES (?, ?, ?)\n9: SELECT 1 FROM orders WHERE customer_id = ?": "" +
			"customer=id orders=customer_id product=reference",
	} {
		in := input(text)
		in.NoIndexes = true
		if _, got := suggest(t, in); got != want {
			t.Errorf("%s\ngot %s, want %s", text, got, want)
		}
	}
}

func TestFewValuesOutweighASmallSaving(t *testing.T) {
	in := input(`9000 e (id bigint primary key, kind int not null)
		80: SELECT * FROM e WHERE id = ?
		20: SELECT * FROM e WHERE kind = ?`)
	for distinct, want := range map[int64]string{20: "e=id", 1000: "e=kind"} {
		in.Sizes["e"].Distinct["kind"] = distinct
		if _, got := suggest(t, in); got != want {
			t.Errorf("%d values: got %s, want %s", distinct, got, want)
		}
	}
}

func TestHarmfulPlacements(t *testing.T) {
	const (
		schema = `9000 e (id bigint primary key auto_increment, owner bigint not null, at datetime)
			9 member (id bigint primary key)
			fk e.owner member.id
			`
		insert = "INSERT INTO e (owner) VALUES (?)\n"
		read   = "SELECT * FROM e WHERE owner = ?\n"
	)
	for _, c := range []struct {
		name, key, queries string
		worse              uint64
		harmful            bool
	}{
		{"counter, index entry and parent", "owner", "99: " + insert + "1: " + read, 0, false},
		{"most scatter", "id", "49: " + insert + "51: " + read, 51, true},
		{"half scatter", "id", "50: " + insert + "50: " + read, 50, false},
		{"no key helps", "", "9: SELECT * FROM e WHERE at > ?", 9, true},
		{"a written reference table", Reference, "9: " + insert + "1: " + read, 9, true},
	} {
		in := input(schema + c.queries)
		in.Fixed = map[string]string{"e": c.key, "member": Unsharded}
		r, _ := suggest(t, in)
		got := r.Tables[0]
		if got.WorseCalls != c.worse || got.Harmful() != c.harmful {
			t.Errorf("%s: got %+v", c.name, got)
		}
		if got.Before.Statements != 1 || got.After.Statements <= 4 {
			t.Errorf("%s: a call costs %v before and %v after", c.name, got.Before, got.After)
		}
		if r, _ = suggest(t, apply(t, in, r)); r.Tables[0].Harmful() {
			t.Errorf("%s: the table is refused after it has moved", c.name)
		}
	}
}
