package sessions

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
)

func TestJoin(t *testing.T) {
	type threads = []*activityv1.Thread
	thread := func(id uint64, holders ...uint64) *activityv1.Thread {
		out := &activityv1.Thread{Session: &session{ConnectionId: &id, User: new(fmt.Sprint(id))}, Blockers: holders}
		if len(holders) > 0 {
			out.Lock = new("a row lock")
		}
		return out
	}
	// A client has the thread with its own ID on both servers.
	client := func(user string, id uint64, held time.Duration) *activityv1.Client {
		return &activityv1.Client{Session: &session{ConnectionId: &id, User: &user}, Checkouts: []*activityv1.Checkout{
			{Server: new("a"), ConnectionId: &id, Age: durationpb.New(held)},
			{Server: new("b"), ConnectionId: &id, Age: durationpb.New(held)},
		}}
	}
	for _, c := range []struct {
		name    string
		a, b    threads
		annHeld time.Duration
		want    string // one ">" per level, and the count of a root
	}{
		{"chain", threads{thread(2, 1)}, threads{thread(3, 2)}, time.Minute, "ann:2 >bob >>3"},
		{"queue", threads{thread(2, 1), thread(3, 1, 2)}, nil, time.Minute, "ann:2 >bob >3"},
		{"two roots", threads{thread(3, 1, 2)}, nil, time.Minute, "ann:1 >3 bob:1"},
		{"deadlock", threads{thread(2, 1)}, threads{thread(1, 2)}, time.Minute, "ann:1 >bob"},
		{"connection changed hands", threads{thread(1), thread(2, 1)}, nil, time.Millisecond, "1:1 >bob ann"},
	} {
		read := time.Unix(1000, 0)
		servers := []Server{{Addr: "a", NotBefore: read, Threads: c.a}, {Addr: "b", NotBefore: read, Threads: c.b}}
		clients := []*activityv1.Client{client("ann", 1, c.annHeld), client("bob", 2, time.Minute)}
		var words []string
		for _, s := range Join(servers, []Gateway{{NotAfter: read.Add(time.Second), Clients: clients}}) {
			word := strings.Repeat(">", int(s.GetDepth())) + s.GetUser()
			if s.Blocks != nil {
				word += fmt.Sprint(":", s.GetBlocks())
			}
			words = append(words, word)
		}
		if got := strings.Join(words, " "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func FuzzParseID(f *testing.F) {
	f.Add("client/a/b:1/42/z9")
	f.Add("server/zone1-101/99999999999999999999/0")
	f.Fuzz(func(t *testing.T, text string) {
		id, err := ParseID(text)
		if err != nil {
			return
		}
		if again, err := ParseID(id.String()); err != nil || again != id {
			t.Errorf("%q became %v and then %v: %v", text, id, again, err)
		}
	})
}
