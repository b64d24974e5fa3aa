package hotkeys

import (
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func keyOf(t testing.TB, table string) vindex.Vindex {
	v, err := vindex.New("xxhash", "hash", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return shardkey.New(nil, &vschema.Table{Name: table, Database: &vschema.Database{Name: "shop"}},
		&vschema.ColumnVindex{Vindex: v, Columns: []string{"id"}}, shardkey.Session{}).Reader()
}

// use counts a key, and then overwrites its buffer as a session would.
func use(tracker *Tracker, v vindex.Vindex, id int) {
	var buf [20]byte
	raw := strconv.AppendInt(buf[:0], int64(id), 10)
	tracker.Count("shop", v, []vindex.Value{{Kind: vindex.Int, Raw: raw}}, raw)
	clear(raw)
}

func describe(keys []Key) (text string) {
	for _, k := range keys {
		text += fmt.Sprintf("%s.%s=%s:%d ", k.Table, k.Columns[0], k.Values[0].Raw, k.Uses)
	}
	return text
}

func TestQuietGatewayIsExact(t *testing.T) {
	tracker, customer, product := New(), keyOf(t, "customer"), keyOf(t, "product")
	second := tracker.current.start.Add(time.Minute)
	use(tracker, customer, 7)
	use(tracker, customer, 7)
	use(tracker, product, 7)
	tracker.startMinute(second)
	use(tracker, customer, 7)
	if keys, uses := tracker.Hottest(time.Time{}); describe(keys) != "customer.id=7:3 product.id=7:1 " || uses != 4 {
		t.Errorf("all minutes: %s of %d", describe(keys), uses)
	}
	if keys, uses := tracker.Hottest(second); describe(keys) != "customer.id=7:1 " || uses != 1 {
		t.Errorf("the last minute: %s of %d", describe(keys), uses)
	}
	for range keptMinutes + 1 {
		tracker.startMinute(second)
	}
	if keys, _ := tracker.Hottest(time.Time{}); len(keys) > 0 {
		t.Errorf("after an hour: %s", describe(keys))
	}
}

// TestHotKeysAmongMany has keys with 20 % and, from the middle on, 10 % of the uses. The tolerance
// is more than six standard deviations of the sample.
func TestHotKeysAmongMany(t *testing.T) {
	const total = 1_000_000
	tracker, v := New(), keyOf(t, "customer")
	for i := range total {
		switch {
		case i%5 == 0:
			use(tracker, v, 1)
		case i%5 == 1 && i > total/2:
			use(tracker, v, 2)
		default:
			use(tracker, v, 100+i)
		}
	}
	keys, uses := tracker.Hottest(time.Time{})
	if len(keys) != 2 || string(keys[0].Values[0].Raw) != "1" || string(keys[1].Values[0].Raw) != "2" {
		t.Fatalf("keys: %s", describe(keys))
	}
	for want, got := range map[float64]uint64{total: uses, total / 5: keys[0].Uses, total / 10: keys[1].Uses} {
		if math.Abs(float64(got)-want) > 0.35*want {
			t.Errorf("%v uses are estimated as %d", want, got)
		}
	}
	if samples := tracker.current.samples; samples > 5*samplesPerRate {
		t.Errorf("%d uses took the lock", samples)
	}
}

// BenchmarkCount measures the work for each key of an even load, which is the worst case.
func BenchmarkCount(b *testing.B) {
	for _, perSecond := range []int{50, 1000, 20_000} {
		b.Run(fmt.Sprint(perSecond, " per second"), func(b *testing.B) {
			tracker, v := New(), keyOf(b, "customer")
			id := make([]byte, 3)
			values := []vindex.Value{{Kind: vindex.Int, Raw: id}}
			for i := 1; b.Loop(); i++ {
				copy(id, []byte{byte(i), byte(i >> 8), byte(i >> 16)})
				tracker.Count("shop", v, values, id)
				if i%(60*perSecond) == 0 {
					tracker.startMinute(time.Time{})
				}
			}
		})
	}
}
