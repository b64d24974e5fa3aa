package oltp

import (
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TPCC implements the five transactions of the TPC-C specification, revision 5.11, whose clauses
// the comments cite. Its results are not comparable with published ones: there are no keying and
// think times, Delivery is not deferred, and the tables can be smaller than specified.
type TPCC struct {
	warehouses, divisor int
	items               int
	customers           int // per district, and also its number of orders at the start

	// The transactions that have committed, which Check compares with the tables.
	newOrders, payments, deliveredOrders atomic.Int64
}

// MaxDivisor leaves 30 customers in each district and 1,000 items.
const MaxDivisor = 100

const districts = 10 // per warehouse

// NewTPCC returns a workload in which the numbers of items, customers and orders are those of the
// specification divided by divisor, which must be from 1 to MaxDivisor.
func NewTPCC(warehouses, divisor int) *TPCC {
	return &TPCC{warehouses: warehouses, divisor: divisor, items: 100_000 / divisor, customers: 3000 / divisor}
}

// names returns the number of different last names in a district.
func (w *TPCC) names() int { return w.customers / 3 }

// The parameters A and C of NURand. Clause 2.1.6.1 prescribes the distance between the two offsets
// for names, so that the most frequent names are not those that are searched most often.
const (
	nameMask, nameOffsetAtLoad, nameOffset = 255, 157, 223
	customerMask, customerOffset           = 1023, 259
	itemMask, itemOffset                   = 8191, 7911
)

// nuRand is the non-uniform distribution of clause 2.1.6. The mask shrinks with the tables, which
// keeps the share of the frequent rows.
func (w *TPCC) nuRand(rng *rand.Rand, mask, offset, low, high int) int {
	mask = 1<<bits.Len(uint(mask/w.divisor)) - 1
	skewed := between(rng, 0, mask) | between(rng, low, high)
	return (skewed+offset%(mask+1))%(high-low+1) + low
}

// Transact implements Workload, with the mix of clause 5.2.3.
func (w *TPCC) Transact(ctx context.Context, c *client.Conn, number int, rng *rand.Rand) error {
	t := &terminal{
		TPCC: w, session: session{ctx: ctx, conn: c}, rng: rng,
		home: number%w.warehouses + 1, ownDistrict: number/w.warehouses%districts + 1,
	}
	switch n := rng.IntN(100); {
	case n < 45:
		t.newOrder()
	case n < 88:
		t.payment()
	case n < 92:
		t.orderStatus()
	case n < 96:
		t.delivery()
	default:
		t.stockLevel()
	}
	return t.err
}

// terminal runs one transaction for a client.
type terminal struct {
	*TPCC
	session
	rng         *rand.Rand
	home        int // the warehouse
	ownDistrict int // for Stock-Level only
}

// remote returns a random warehouse other than the home, if there is one.
func (t *terminal) remote() int {
	if t.warehouses == 1 {
		return t.home
	}
	return (t.home-1+between(t.rng, 1, t.warehouses-1))%t.warehouses + 1
}

func (t *terminal) randomCustomer() int {
	return t.nuRand(t.rng, customerMask, customerOffset, 1, t.customers)
}

// newOrder is clause 2.4. One line in a hundred comes from another warehouse, and one order in a
// hundred ends with an unknown item and is rolled back.
func (t *terminal) newOrder() {
	type line struct{ supplier, item, quantity int }
	district, customer := between(t.rng, 1, districts), t.randomCustomer()
	lines, allLocal := make([]line, between(t.rng, 5, 15)), 1
	for i := range lines {
		lines[i] = line{t.home, t.nuRand(t.rng, itemMask, itemOffset, 1, t.items), between(t.rng, 1, 10)}
		if chance(t.rng, 1) {
			lines[i].supplier = t.remote()
		}
		if lines[i].supplier != t.home {
			allLocal = 0
		}
	}
	// Orders that lock their stock in the same sequence cannot deadlock with each other.
	slices.SortFunc(lines, func(a, b line) int { return cmp.Or(a.supplier-b.supplier, a.item-b.item) })
	if chance(t.rng, 1) {
		lines[len(lines)-1].item = t.items + 1
	}

	t.exec("BEGIN")
	t.row("SELECT c_discount, c_last, c_credit, w_tax FROM customer JOIN warehouse ON w_id = c_w_id "+
		"WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d", t.home, district, customer)
	id := t.row("SELECT d_next_o_id, d_tax FROM district WHERE d_w_id = %d AND d_id = %d FOR UPDATE",
		t.home, district).number(0)
	t.change("UPDATE district SET d_next_o_id = %d WHERE d_w_id = %d AND d_id = %d", id+1, t.home, district)
	t.change("INSERT INTO orders (o_w_id, o_d_id, o_id, o_c_id, o_entry_d, o_ol_cnt, o_all_local) "+
		"VALUES (%d, %d, %d, %d, '%s', %d, %d)", t.home, district, id, customer, timestamp(), len(lines), allLocal)
	t.change("INSERT INTO new_order (no_w_id, no_d_id, no_o_id) VALUES (%d, %d, %d)", t.home, district, id)
	for i, l := range lines {
		items := t.rows("SELECT i_price, i_name, i_data FROM item WHERE i_id = %d", l.item)
		if len(items) == 0 {
			if l.item <= t.items {
				t.failf("item %d is missing", l.item)
			}
			t.exec("ROLLBACK")
			return
		}
		stock := t.row("SELECT s_quantity, s_dist_%02d, s_data FROM stock WHERE s_w_id = %d AND s_i_id = %d FOR UPDATE",
			district, l.supplier, l.item)
		left := stock.number(0) - l.quantity
		if left < 10 {
			left += 91
		}
		remote := 0
		if l.supplier != t.home {
			remote = 1
		}
		t.change("UPDATE stock SET s_quantity = %d, s_ytd = s_ytd + %d, s_order_cnt = s_order_cnt + 1, "+
			"s_remote_cnt = s_remote_cnt + %d WHERE s_w_id = %d AND s_i_id = %d",
			left, l.quantity, remote, l.supplier, l.item)
		t.change("INSERT INTO order_line (ol_w_id, ol_d_id, ol_o_id, ol_number, ol_i_id, ol_supply_w_id, ol_quantity, "+
			"ol_amount, ol_dist_info) VALUES (%d, %d, %d, %d, %d, %d, %d, %s, '%s')", t.home, district, id, i+1,
			l.item, l.supplier, l.quantity, money(l.quantity*items[0].cents(0)), stock.text(1))
	}
	t.commit(&t.newOrders, 1)
}

func (t *terminal) commit(counter *atomic.Int64, n int) {
	t.exec("COMMIT")
	if t.err == nil {
		counter.Add(int64(n))
	}
}

// findCustomer chooses a customer by last name in 60 % of the cases, and otherwise by number.
func (t *terminal) findCustomer(warehouse, district int) int {
	if !chance(t.rng, 60) {
		return t.randomCustomer()
	}
	name := lastName(t.nuRand(t.rng, nameMask, nameOffset, 0, t.names()-1))
	found := t.rows("SELECT c_id FROM customer WHERE c_w_id = %d AND c_d_id = %d AND c_last = '%s' ORDER BY c_first",
		warehouse, district, name)
	if len(found) == 0 {
		t.failf("district %d of warehouse %d has no customer named %s", district, warehouse, name)
		return 0
	}
	return found[(len(found)-1)/2].number(0)
}

// payment is clause 2.5. In 15 % of the cases the customer belongs to another warehouse.
func (t *terminal) payment() {
	district, amount := between(t.rng, 1, districts), money(between(t.rng, 100, 500_000))
	customerWarehouse, customerDistrict := t.home, district
	if chance(t.rng, 15) {
		customerWarehouse = t.remote()
		customerDistrict = between(t.rng, 1, districts)
	}

	t.exec("BEGIN")
	t.change("UPDATE warehouse SET w_ytd = w_ytd + %s WHERE w_id = %d", amount, t.home)
	warehouseName := t.row("SELECT w_name, w_street_1, w_street_2, w_city, w_state, w_zip FROM warehouse "+
		"WHERE w_id = %d", t.home).text(0)
	t.change("UPDATE district SET d_ytd = d_ytd + %s WHERE d_w_id = %d AND d_id = %d", amount, t.home, district)
	districtName := t.row("SELECT d_name, d_street_1, d_street_2, d_city, d_state, d_zip FROM district "+
		"WHERE d_w_id = %d AND d_id = %d", t.home, district).text(0)
	customer := t.findCustomer(customerWarehouse, customerDistrict)
	key := fmt.Sprintf("c_w_id = %d AND c_d_id = %d AND c_id = %d", customerWarehouse, customerDistrict, customer)
	credit := t.row("SELECT c_credit, c_first, c_middle, c_last, c_street_1, c_street_2, c_city, c_state, c_zip, "+
		"c_phone, c_since, c_credit_lim, c_discount, c_balance FROM customer WHERE %s FOR UPDATE", key).text(0)
	var setData string
	if credit == "BC" {
		data := t.row("SELECT c_data FROM customer WHERE %s FOR UPDATE", key).text(0)
		data = fmt.Sprintf("%d %d %d %d %d %s %s", customer, customerDistrict, customerWarehouse, district, t.home,
			amount, data)
		setData = fmt.Sprintf(", c_data = '%.500s'", data)
	}
	t.change("UPDATE customer SET c_balance = c_balance - %s, c_ytd_payment = c_ytd_payment + %s, "+
		"c_payment_cnt = c_payment_cnt + 1%s WHERE %s", amount, amount, setData, key)
	t.change("INSERT INTO history (h_c_w_id, h_c_d_id, h_c_id, h_w_id, h_d_id, h_date, h_amount, h_data) "+
		"VALUES (%d, %d, %d, %d, %d, '%s', %s, '%s    %s')", customerWarehouse, customerDistrict, customer, t.home,
		district, timestamp(), amount, warehouseName, districtName)
	t.commit(&t.payments, 1)
}

// orderStatus is clause 2.6.
func (t *terminal) orderStatus() {
	district := between(t.rng, 1, districts)
	t.exec("BEGIN")
	customer := t.findCustomer(t.home, district)
	t.row("SELECT c_balance, c_first, c_middle, c_last FROM customer WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d",
		t.home, district, customer)
	order := t.row("SELECT o_id, o_ol_cnt, o_entry_d, o_carrier_id FROM orders "+
		"WHERE o_w_id = %d AND o_d_id = %d AND o_c_id = %d ORDER BY o_id DESC LIMIT 1", t.home, district, customer)
	lines := t.rows("SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line "+
		"WHERE ol_w_id = %d AND ol_d_id = %d AND ol_o_id = %d", t.home, district, order.number(0))
	if len(lines) != order.number(1) {
		t.failf("order %d has %d lines instead of %d", order.number(0), len(lines), order.number(1))
	}
	t.exec("COMMIT")
}

// delivery is clause 2.7. It delivers the oldest order of each district in one transaction.
func (t *terminal) delivery() {
	carrier, delivered := between(t.rng, 1, 10), 0
	t.exec("BEGIN")
	for district := 1; district <= districts; district++ {
		oldest := t.rows("SELECT no_o_id FROM new_order WHERE no_w_id = %d AND no_d_id = %d "+
			"ORDER BY no_o_id LIMIT 1 FOR UPDATE", t.home, district)
		if len(oldest) == 0 {
			continue
		}
		id := oldest[0].number(0)
		order := fmt.Sprintf("o_w_id = %d AND o_d_id = %d AND o_id = %d", t.home, district, id)
		lines := fmt.Sprintf("ol_w_id = %d AND ol_d_id = %d AND ol_o_id = %d", t.home, district, id)
		t.change("DELETE FROM new_order WHERE no_w_id = %d AND no_d_id = %d AND no_o_id = %d", t.home, district, id)
		// The order may be newer than the transaction's snapshot, so only a locking read finds it.
		// The sum does find its lines, because the transaction has just changed them.
		customer := t.row("SELECT o_c_id FROM orders WHERE %s FOR UPDATE", order).number(0)
		t.change("UPDATE orders SET o_carrier_id = %d WHERE %s", carrier, order)
		t.exec("UPDATE order_line SET ol_delivery_d = '%s' WHERE %s", timestamp(), lines)
		total := t.row("SELECT SUM(ol_amount) FROM order_line WHERE %s", lines).cents(0)
		t.change("UPDATE customer SET c_balance = c_balance + %s, c_delivery_cnt = c_delivery_cnt + 1 "+
			"WHERE c_w_id = %d AND c_d_id = %d AND c_id = %d", money(total), t.home, district, customer)
		delivered++
	}
	t.commit(&t.deliveredOrders, delivered)
}

// stockLevel is clause 2.8.
func (t *terminal) stockLevel() {
	threshold := between(t.rng, 10, 20)
	t.exec("BEGIN")
	next := t.row("SELECT d_next_o_id FROM district WHERE d_w_id = %d AND d_id = %d", t.home, t.ownDistrict).number(0)
	t.row("SELECT COUNT(DISTINCT s_i_id) FROM order_line JOIN stock ON s_w_id = ol_w_id AND s_i_id = ol_i_id "+
		"WHERE ol_w_id = %d AND ol_d_id = %d AND ol_o_id >= %d AND ol_o_id < %d AND s_quantity < %d",
		t.home, t.ownDistrict, next-20, next, threshold)
	t.exec("COMMIT")
}
