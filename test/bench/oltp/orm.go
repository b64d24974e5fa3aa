package oltp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// ORM sends what an object-relational mapper sends for users and their posts. It knows nothing of
// sharding: every object has an AUTO_INCREMENT ID, by which it is found, saved and deleted. Users
// are sharded by their ID, and posts by their user. A user's email and a post's ID are thus unique
// keys that lack the sharding column.
//
// Each client has its own users and remembers their state, so it verifies every row that it reads.
type ORM struct {
	users, posts string // the names of the tables
	lookups      bool
	initialUsers int // per client
	clients      []*ormState
}

// ormState is what one client has committed.
type ormState struct {
	users []*user
	posts []*post
}

type user struct {
	id    int
	email string
	posts int
}

type post struct {
	id      int
	author  *user
	version int
}

const initialPostsPerUser = 4

// NewORM returns a workload whose tables' names start with prefix. The users are divided among the
// clients. With lookups, the vschema has lookup vindexes for the two keys that lack the sharding
// column, so they need neither a global index nor a check of all shards.
func NewORM(prefix string, users, clients int, lookups bool) *ORM {
	w := &ORM{users: prefix + "users", posts: prefix + "posts", lookups: lookups, initialUsers: max(1, users/clients)}
	for range clients {
		w.clients = append(w.clients, &ormState{})
	}
	return w
}

// Schema implements Workload.
func (w *ORM) Schema() []string {
	// Both flavors have this collation, and uca520_xxhash agrees with it on every value.
	const options = " CHARSET utf8mb4 COLLATE utf8mb4_unicode_520_ci"
	statements := []string{
		"CREATE TABLE " + w.users + ` (id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, email varchar(80) NOT NULL,
			name varchar(80) NOT NULL, posts_count int NOT NULL, updated_at datetime NOT NULL,
			UNIQUE KEY by_email (email))` + options,
		"CREATE TABLE " + w.posts + ` (id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, user_id bigint NOT NULL,
			title varchar(80) NOT NULL, body varchar(400) NOT NULL, lock_version int NOT NULL,
			updated_at datetime NOT NULL, KEY by_user (user_id))` + options,
	}
	if !w.lookups {
		return statements
	}
	const columns = " NOT NULL PRIMARY KEY, keyspace_id varbinary(8) NOT NULL)"
	return append([]string{
		"CREATE TABLE " + w.users + "_by_email (email varchar(80)" + columns + options,
		"CREATE TABLE " + w.posts + "_by_id (id bigint" + columns + options,
	}, statements...)
}

// Declare implements Workload.
func (w *ORM) Declare(v *VSchema, keyspace string) {
	v.shard(w.users, "id", "xxhash")
	v.shard(w.posts, "user_id", "xxhash")
	if !w.lookups {
		return
	}
	for _, key := range []struct{ owner, column, vindexType string }{
		{w.users, "email", "uca520_xxhash"}, {w.posts, "id", "xxhash"},
	} {
		name := key.owner + "_by_" + key.column
		v.shard(name, key.column, key.vindexType)
		v.Vindexes[name] = vindex{Type: "consistent_lookup_unique", Owner: key.owner, Params: map[string]string{
			"table": keyspace + "." + name, "from": key.column, "to": "keyspace_id",
		}}
		owner := v.Tables[key.owner]
		owner.ColumnVindexes = append(owner.ColumnVindexes, columnVindex{key.column, name})
		v.Tables[key.owner] = owner
	}
}

const (
	userColumns = " (email, name, posts_count, updated_at)"
	postColumns = " (user_id, title, body, lock_version, updated_at)"
)

// nextEmail returns an address that no user has yet. Users are never deleted.
func (w *ORM) nextEmail(number int) string {
	return fmt.Sprintf("user%d.%d@example.com", len(w.clients[number].users), number)
}

// Load implements Workload.
func (w *ORM) Load(ctx context.Context, c *client.Conn) error {
	s, rng := &session{ctx: ctx, conn: c}, rand.New(rand.NewPCG(0, 0))
	users, byEmail := batch{s: s, into: w.users + userColumns}, map[string]*user{}
	for number, state := range w.clients {
		for range w.initialUsers {
			u := &user{email: w.nextEmail(number), posts: initialPostsPerUser}
			state.users = append(state.users, u)
			byEmail[u.email] = u
			users.add("'%s', '%s', %d, '%s'", u.email, alphanumeric(rng, 8, 30), u.posts, timestamp())
		}
	}
	users.flush()
	// The IDs of a multi-row insert need not be consecutive, so they are read back.
	for _, r := range s.rows("SELECT id, email FROM %s", w.users) {
		if u := byEmail[r.text(1)]; u != nil {
			u.id = r.number(0)
		}
	}

	posts := batch{s: s, into: w.posts + postColumns}
	for _, state := range w.clients {
		for _, u := range state.users {
			for range u.posts {
				posts.add("%d, '%s', '%s', 0, '%s'", u.id, alphanumeric(rng, 10, 60), alphanumeric(rng, 100, 400),
					timestamp())
			}
		}
	}
	posts.flush()
	byAuthor := map[int][]int{}
	for _, r := range s.rows("SELECT id, user_id FROM %s", w.posts) {
		byAuthor[r.number(1)] = append(byAuthor[r.number(1)], r.number(0))
	}
	for _, state := range w.clients {
		for _, u := range state.users {
			for _, id := range byAuthor[u.id] {
				state.posts = append(state.posts, &post{id: id, author: u})
			}
		}
	}
	return s.err
}

// Transact implements Workload. Seven in ten operations only read, with one statement each.
func (w *ORM) Transact(ctx context.Context, c *client.Conn, number int, rng *rand.Rand) error {
	r := &request{ORM: w, session: session{ctx: ctx, conn: c}, state: w.clients[number], rng: rng}
	u := r.state.users[rng.IntN(len(r.state.users))]
	// The client keeps its last post, so that there is always one to choose.
	at := rng.IntN(len(r.state.posts))
	switch n := rng.IntN(100); {
	case n < 20:
		r.findUser(u, fmt.Sprintf("id = %d", u.id))
	case n < 35:
		r.findUser(u, "email = '"+u.email+"'")
	case n < 55:
		r.findPost(r.state.posts[at])
	case n < 70:
		r.listPosts(u)
	case n < 74:
		r.signUp(w.nextEmail(number))
	case n < 75:
		r.signUpAgain(u)
	case n < 86:
		r.savePost(r.state.posts[at])
	case n < 90 && len(r.state.posts) > 1:
		r.deletePost(at)
	default:
		r.createPost(u)
	}
	return r.err
}

// request runs one operation for a client. It changes the state only after a commit.
type request struct {
	*ORM
	session
	state *ormState
	rng   *rand.Rand
}

func (r *request) findUser(u *user, condition string) {
	row := r.row("SELECT id, email, posts_count, name, updated_at FROM %s WHERE %s LIMIT 1", r.users, condition)
	if got := (user{row.number(0), row.text(1), row.number(2)}); got != *u {
		r.failf("the user with %s is %v instead of %v", condition, got, *u)
	}
}

func (r *request) findPost(p *post) {
	row := r.row("SELECT user_id, lock_version, id, title, body, updated_at FROM %s WHERE id = %d LIMIT 1",
		r.posts, p.id)
	if row.number(0) != p.author.id || row.number(1) != p.version {
		r.failf("post %d has user %d and version %d instead of %d and %d", p.id, row.number(0), row.number(1),
			p.author.id, p.version)
	}
}

func (r *request) listPosts(u *user) {
	const page = 20
	rows := r.rows("SELECT id, title, updated_at FROM %s WHERE user_id = %d ORDER BY id DESC LIMIT %d",
		r.posts, u.id, page)
	if want := min(u.posts, page); len(rows) != want {
		r.failf("the first page of user %d has %d posts instead of %d", u.id, len(rows), want)
	}
}

func (r *request) insertUser(email string) (id int) {
	return int(r.change("INSERT INTO %s VALUES ('%s', '%s', 0, '%s')", r.users+userColumns, email,
		alphanumeric(r.rng, 8, 30), timestamp()).InsertID)
}

func (r *request) signUp(email string) {
	r.exec("BEGIN")
	id := r.insertUser(email)
	r.exec("COMMIT")
	if r.err == nil {
		r.state.users = append(r.state.users, &user{id: id, email: email})
	}
}

// signUpAgain expects the unique key to reject another spelling of a user's email.
func (r *request) signUpAgain(u *user) {
	r.exec("BEGIN")
	r.insertUser(strings.ToUpper(u.email))
	if errno.Is(r.err, errno.DuplicateEntry) {
		r.err = nil
		r.exec("ROLLBACK")
		return
	}
	r.failf("a second user with the email of user %d was accepted", u.id)
}

func (r *request) savePost(p *post) {
	r.findPost(p)
	r.exec("BEGIN")
	r.change("UPDATE %s SET title = '%s', lock_version = %d, updated_at = '%s' WHERE id = %d AND lock_version = %d",
		r.posts, alphanumeric(r.rng, 10, 60), p.version+1, timestamp(), p.id, p.version)
	r.exec("COMMIT")
	if r.err == nil {
		p.version++
	}
}

func (r *request) createPost(u *user) {
	r.exec("BEGIN")
	ok := r.change("INSERT INTO %s VALUES (%d, '%s', '%s', 0, '%s')", r.posts+postColumns, u.id,
		alphanumeric(r.rng, 10, 60), alphanumeric(r.rng, 100, 400), timestamp())
	r.change("UPDATE %s SET posts_count = posts_count + 1 WHERE id = %d", r.users, u.id)
	r.exec("COMMIT")
	if r.err == nil {
		u.posts++
		r.state.posts = append(r.state.posts, &post{id: int(ok.InsertID), author: u})
	}
}

func (r *request) deletePost(at int) {
	p := r.state.posts[at]
	r.exec("BEGIN")
	r.change("DELETE FROM %s WHERE id = %d", r.posts, p.id)
	r.change("UPDATE %s SET posts_count = posts_count - 1 WHERE id = %d", r.users, p.author.id)
	r.exec("COMMIT")
	if r.err == nil {
		p.author.posts--
		r.state.posts = slices.Delete(r.state.posts, at, at+1)
	}
}

// Check implements Workload. The tables must have exactly the rows that the clients remember, and
// no ID twice.
func (w *ORM) Check(ctx context.Context, c *client.Conn) error {
	users, posts := map[string]int{}, map[string]int{}
	for _, state := range w.clients {
		for _, u := range state.users {
			users[fmt.Sprint(u.id, " ", u.email, " ", u.posts)]++
		}
		for _, p := range state.posts {
			posts[fmt.Sprint(p.id, " ", p.author.id, " ", p.version)]++
		}
	}
	s := &session{ctx: ctx, conn: c}
	compare := func(table, columns string, want map[string]int) {
		seen := map[string]bool{}
		s.each("SELECT id, "+columns+" FROM "+table, func(r record) {
			row := strings.Join(r, " ")
			if seen[r.text(0)] {
				s.failf("%s has the ID %s twice", table, r.text(0))
			}
			if want[row] != 1 {
				s.failf("%s has the unexpected row (%s)", table, row)
			}
			seen[r.text(0)] = true
		})
		if len(seen) != len(want) {
			s.failf("%s has %d rows instead of %d", table, len(seen), len(want))
		}
	}
	compare(w.users, "email, posts_count", users)
	compare(w.posts, "user_id, lock_version", posts)
	return s.err
}
