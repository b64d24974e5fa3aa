// Package blog has the tables and the twelve operations of an ordinary web application, which was
// not designed around a sharding key. A count test and the benchmark share them.
package blog

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	postsPerUser    = 4
	commentsPerPost = 3
	rowsPerInsert   = 500
)

// Schema returns the CREATE TABLE statements, for a gateway if sharded is set.
func Schema(sharded bool) []string {
	table := func(name, columns, key string) string {
		sql := "CREATE TABLE " + name + " (id bigint AUTO_INCREMENT PRIMARY KEY, " + columns + ")"
		if sharded {
			sql += " SHARD BY (" + key + ")"
		}
		return sql
	}
	const author = "FOREIGN KEY (user_id) REFERENCES users (id)"
	return []string{
		table("users", "email varchar(80) NOT NULL UNIQUE, name varchar(80), credit int NOT NULL", "id"),
		table("posts", "user_id bigint NOT NULL, title varchar(200), "+author, "user_id"),
		table("comments", "post_id bigint NOT NULL, user_id bigint NOT NULL, body varchar(200), "+
			"FOREIGN KEY (post_id) REFERENCES posts (id) ON DELETE CASCADE, "+author, "post_id"),
	}
}

// Data describes the initial rows. Each user has four posts, and each post has three comments by
// different users. IDs start at 1.
type Data struct {
	Users int // at least 3
}

// Posts returns the number of posts.
func (d Data) Posts() int { return d.Users * postsPerUser }

// Load returns the statements that fill the empty tables.
func (d Data) Load() []string {
	users := make([]string, d.Users)
	for i := range users {
		users[i] = fmt.Sprintf("(%d, 'user%[1]d@example.com', 'User %[1]d', 0)", i+1)
	}
	posts := make([]int, d.Posts())
	for i := range posts {
		posts[i] = i + 1
	}
	return append(inserts("users", users), d.InsertPosts(posts...)...)
}

// InsertPosts returns the statements that insert some of the initial posts with their comments.
func (d Data) InsertPosts(ids ...int) []string {
	var posts, comments []string
	for _, post := range ids {
		// A post whose ID equals its author's would always share a shard with its comments.
		posts = append(posts, fmt.Sprintf("(%d, %d, 'A title')", post, post%d.Users+1))
		for i := range commentsPerPost {
			id := post*commentsPerPost - i
			comments = append(comments, fmt.Sprintf("(%d, %d, %d, 'A comment')", id, post, id%d.Users+1))
		}
	}
	return append(inserts("posts", posts), inserts("comments", comments)...)
}

func inserts(table string, rows []string) (statements []string) {
	for chunk := range slices.Chunk(rows, rowsPerInsert) {
		statements = append(statements, "INSERT INTO "+table+" VALUES "+strings.Join(chunk, ", "))
	}
	return statements
}

// Keys selects the rows of an operation.
type Keys struct {
	// User is less than OtherUser, so that concurrent updates of both cannot deadlock.
	User, OtherUser, Post int
	// Unique must differ in each run of a write. It becomes part of a new email or title.
	Unique uint64
}

// RandomKeys selects among the initial rows.
func (d Data) RandomKeys(r *rand.Rand) Keys {
	a := r.IntN(d.Users)
	b := (a + 1 + r.IntN(d.Users-1)) % d.Users
	return Keys{User: min(a, b) + 1, OtherUser: max(a, b) + 1, Post: r.IntN(d.Posts()) + 1, Unique: r.Uint64()}
}

// Operation is a read in autocommit mode, or writes between BEGIN and COMMIT.
type Operation struct {
	Name string
	Rows int // of a read's result; 0 for writes
	// DeletesPost means that the caller must restore Keys.Post with InsertPosts.
	DeletesPost bool
	// GeneratesID means that Keys does not determine all the shards that the operation uses.
	GeneratesID bool

	statements func(Keys) []string
}

// UserByEmail returns the read of Keys.User by a unique global key.
func UserByEmail() Operation {
	return Operation{Name: "user_by_email", Rows: 1, statements: func(k Keys) []string {
		return one("SELECT * FROM users WHERE email = 'user%d@example.com'", k.User)
	}}
}

// PostByID returns the read of Keys.Post by a unique global key.
func PostByID() Operation { return readOfPost("post_by_id", 1, "SELECT * FROM posts WHERE id = %d") }

func readOfPost(name string, rows int, format string) Operation {
	return Operation{Name: name, Rows: rows, statements: func(k Keys) []string { return one(format, k.Post) }}
}

func one(format string, args ...any) []string { return []string{fmt.Sprintf(format, args...)} }

// Operations returns the twelve operations. They must run in this order, because those before
// insert_comment expect three comments for each post.
func Operations() []Operation {
	const comments = " FROM comments c JOIN users u ON u.id = c.user_id WHERE c.post_id = %d "
	return []Operation{
		{Name: "user_by_id", Rows: 1, statements: func(k Keys) []string {
			return one("SELECT * FROM users WHERE id = %d", k.User)
		}},
		UserByEmail(),
		PostByID(),
		readOfPost("post_with_author", 1,
			"SELECT p.title, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE p.id = %d"),
		readOfPost("comments_sorted", commentsPerPost, "SELECT c.id, c.body, u.name"+comments+"ORDER BY c.id"),
		readOfPost("comments_grouped", commentsPerPost, "SELECT u.id, COUNT(*)"+comments+"GROUP BY u.id"),
		{Name: "update_post", statements: func(k Keys) []string {
			return one("UPDATE posts SET title = 'Title %d' WHERE id = %d", k.Unique, k.Post)
		}},
		{Name: "update_two_users", statements: func(k Keys) []string {
			return []string{
				fmt.Sprintf("UPDATE users SET credit = credit - 1 WHERE id = %d", k.User),
				fmt.Sprintf("UPDATE users SET credit = credit + 1 WHERE id = %d", k.OtherUser),
			}
		}},
		{Name: "delete_post", DeletesPost: true, statements: func(k Keys) []string {
			return one("DELETE FROM posts WHERE id = %d", k.Post)
		}},
		{Name: "insert_user", GeneratesID: true, statements: func(k Keys) []string {
			return one("INSERT INTO users (email, name, credit) VALUES ('new%d@example.com', 'New', 0)", k.Unique)
		}},
		{Name: "insert_post", GeneratesID: true, statements: func(k Keys) []string {
			return one("INSERT INTO posts (user_id, title) VALUES (%d, 'A title')", k.User)
		}},
		{Name: "insert_comment", GeneratesID: true, statements: func(k Keys) []string {
			return one("INSERT INTO comments (post_id, user_id, body) VALUES (%d, %d, 'A comment')", k.Post, k.User)
		}},
	}
}

// Run runs the operation in the text protocol. A statement that misses its rows would be cheap, so
// that is an error. After an error, a transaction can still be open.
func (op Operation) Run(ctx context.Context, c *client.Conn, k Keys) error {
	statements := op.statements(k)
	if op.Rows > 0 {
		_, rows, err := c.QueryAll(ctx, statements[0])
		return checkRows(statements[0], len(rows), op.Rows, err)
	}
	if err := c.ExecAll(ctx, "BEGIN"); err != nil {
		return err
	}
	for _, sql := range statements {
		ok, err := c.Exec(ctx, sql)
		if err := checkRows(sql, int(ok.Affected), 1, err); err != nil {
			return err
		}
	}
	return c.ExecAll(ctx, "COMMIT")
}

func checkRows(sql string, got, want int, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", sql, err)
	}
	if got != want {
		return fmt.Errorf("%s: %d rows instead of %d", sql, got, want)
	}
	return nil
}
