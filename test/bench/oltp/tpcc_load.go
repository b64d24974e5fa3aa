package oltp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// Schema implements Workload. The tables are those of clause 1.3.
func (*TPCC) Schema() []string {
	address := func(prefix string) string {
		return fmt.Sprintf("%[1]s_street_1 varchar(20) NOT NULL, %[1]s_street_2 varchar(20) NOT NULL, "+
			"%[1]s_city varchar(20) NOT NULL, %[1]s_state char(2) NOT NULL, %[1]s_zip char(9) NOT NULL", prefix)
	}
	var districtInfo string
	for d := 1; d <= districts; d++ {
		districtInfo += fmt.Sprintf("s_dist_%02d char(24) NOT NULL, ", d)
	}
	return []string{
		`CREATE TABLE warehouse (w_id int NOT NULL PRIMARY KEY, w_name varchar(10) NOT NULL, ` + address("w") + `,
			w_tax decimal(4,4) NOT NULL, w_ytd decimal(14,2) NOT NULL)`,
		`CREATE TABLE district (d_w_id int NOT NULL, d_id tinyint NOT NULL, d_name varchar(10) NOT NULL, ` +
			address("d") + `, d_tax decimal(4,4) NOT NULL, d_ytd decimal(14,2) NOT NULL, d_next_o_id int NOT NULL,
			PRIMARY KEY (d_w_id, d_id))`,
		`CREATE TABLE customer (c_w_id int NOT NULL, c_d_id tinyint NOT NULL, c_id int NOT NULL,
			c_first varchar(16) NOT NULL, c_middle char(2) NOT NULL, c_last varchar(16) NOT NULL, ` + address("c") + `,
			c_phone char(16) NOT NULL, c_since datetime NOT NULL, c_credit char(2) NOT NULL,
			c_credit_lim decimal(12,2) NOT NULL, c_discount decimal(4,4) NOT NULL, c_balance decimal(14,2) NOT NULL,
			c_ytd_payment decimal(14,2) NOT NULL, c_payment_cnt int NOT NULL, c_delivery_cnt int NOT NULL,
			c_data varchar(500) NOT NULL,
			PRIMARY KEY (c_w_id, c_d_id, c_id), KEY by_name (c_w_id, c_d_id, c_last, c_first))`,
		`CREATE TABLE history (h_c_w_id int NOT NULL, h_c_d_id tinyint NOT NULL, h_c_id int NOT NULL,
			h_w_id int NOT NULL, h_d_id tinyint NOT NULL, h_date datetime NOT NULL, h_amount decimal(6,2) NOT NULL,
			h_data varchar(24) NOT NULL)`,
		`CREATE TABLE orders (o_w_id int NOT NULL, o_d_id tinyint NOT NULL, o_id int NOT NULL, o_c_id int NOT NULL,
			o_entry_d datetime NOT NULL, o_carrier_id tinyint, o_ol_cnt tinyint NOT NULL, o_all_local tinyint NOT NULL,
			PRIMARY KEY (o_w_id, o_d_id, o_id), KEY by_customer (o_w_id, o_d_id, o_c_id, o_id))`,
		`CREATE TABLE new_order (no_w_id int NOT NULL, no_d_id tinyint NOT NULL, no_o_id int NOT NULL,
			PRIMARY KEY (no_w_id, no_d_id, no_o_id))`,
		`CREATE TABLE order_line (ol_w_id int NOT NULL, ol_d_id tinyint NOT NULL, ol_o_id int NOT NULL,
			ol_number tinyint NOT NULL, ol_i_id int NOT NULL, ol_supply_w_id int NOT NULL, ol_delivery_d datetime,
			ol_quantity tinyint NOT NULL, ol_amount decimal(6,2) NOT NULL, ol_dist_info char(24) NOT NULL,
			PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number))`,
		`CREATE TABLE stock (s_w_id int NOT NULL, s_i_id int NOT NULL, s_quantity smallint NOT NULL, ` + districtInfo + `
			s_ytd int NOT NULL, s_order_cnt int NOT NULL, s_remote_cnt int NOT NULL, s_data varchar(50) NOT NULL,
			PRIMARY KEY (s_w_id, s_i_id))`,
		`CREATE TABLE item (i_id int NOT NULL PRIMARY KEY, i_im_id int NOT NULL, i_name varchar(24) NOT NULL,
			i_price decimal(5,2) NOT NULL, i_data varchar(50) NOT NULL)`,
	}
}

// Declare implements Workload. Every shard has the items, and the rest is sharded by warehouse.
func (*TPCC) Declare(v *VSchema, _ string) {
	v.Tables["item"] = table{Type: "reference"}
	for name, column := range map[string]string{
		"warehouse": "w_id", "district": "d_w_id", "customer": "c_w_id", "history": "h_w_id", "orders": "o_w_id",
		"new_order": "no_w_id", "order_line": "ol_w_id", "stock": "s_w_id",
	} {
		// A hash would spread so few warehouses unevenly. With reversed bits, any eight consecutive
		// ones are on eight different shards.
		v.shard(name, column, "reverse_bits")
	}
}

// Load implements Workload, with the population of clause 4.3.3.1. Every copy gets the same rows.
func (w *TPCC) Load(ctx context.Context, c *client.Conn) error {
	s, rng := &session{ctx: ctx, conn: c}, rand.New(rand.NewPCG(0, 0))
	items := batch{s: s, into: "item"}
	for i := 1; i <= w.items; i++ {
		items.add("%d, %d, '%s', %s, '%s'", i, between(rng, 1, 10_000), alphanumeric(rng, 14, 24),
			money(between(rng, 100, 10_000)), itemData(rng))
	}
	items.flush()
	for warehouse := 1; warehouse <= w.warehouses && s.err == nil; warehouse++ {
		w.loadWarehouse(s, rng, warehouse)
		w.loadCustomers(s, rng, warehouse)
		w.loadOrders(s, rng, warehouse)
	}
	return s.err
}

// firstPayment is the amount in cents that each customer has paid before the first transaction.
const firstPayment = 1000

func (w *TPCC) loadWarehouse(s *session, rng *rand.Rand, warehouse int) {
	s.exec("INSERT INTO warehouse VALUES (%d, '%s', %s, 0.%04d, %s)", warehouse, alphanumeric(rng, 6, 10),
		randomAddress(rng), between(rng, 0, 2000), money(districts*w.customers*firstPayment))
	rows := batch{s: s, into: "district"}
	for d := 1; d <= districts; d++ {
		rows.add("%d, %d, '%s', %s, 0.%04d, %s, %d", warehouse, d, alphanumeric(rng, 6, 10), randomAddress(rng),
			between(rng, 0, 2000), money(w.customers*firstPayment), w.customers+1)
	}
	rows.flush()
	stock := batch{s: s, into: "stock"}
	for i := 1; i <= w.items; i++ {
		var districtInfo string
		for range districts {
			districtInfo += "'" + alphanumeric(rng, 24, 24) + "', "
		}
		stock.add("%d, %d, %d, %s0, 0, 0, '%s'", warehouse, i, between(rng, 10, 100), districtInfo, itemData(rng))
	}
	stock.flush()
}

func (w *TPCC) loadCustomers(s *session, rng *rand.Rand, warehouse int) {
	customers, history := batch{s: s, into: "customer"}, batch{s: s, into: "history"}
	now := timestamp()
	for d := 1; d <= districts; d++ {
		for c := 1; c <= w.customers; c++ {
			// The first third of the customers have all names, so a search by name finds a row.
			name := c - 1
			if name >= w.names() {
				name = w.nuRand(rng, nameMask, nameOffsetAtLoad, 0, w.names()-1)
			}
			credit := "GC"
			if chance(rng, 10) {
				credit = "BC"
			}
			customers.add("%d, %d, %d, '%s', 'OE', '%s', %s, '%s', '%s', '%s', 50000, 0.%04d, -%s, %s, 1, 0, '%s'",
				warehouse, d, c, alphanumeric(rng, 8, 16), lastName(name), randomAddress(rng), digits(rng, 16), now,
				credit, between(rng, 0, 5000), money(firstPayment), money(firstPayment), alphanumeric(rng, 300, 500))
			history.add("%d, %d, %d, %d, %d, '%s', %s, '%s'", warehouse, d, c, warehouse, d, now, money(firstPayment),
				alphanumeric(rng, 12, 24))
		}
	}
	customers.flush()
	history.flush()
}

// loadOrders gives each customer one order.
func (w *TPCC) loadOrders(s *session, rng *rand.Rand, warehouse int) {
	orders, lines := batch{s: s, into: "orders"}, batch{s: s, into: "order_line"}
	undelivered := batch{s: s, into: "new_order"}
	now := timestamp()
	for d := 1; d <= districts; d++ {
		for i, customer := range rng.Perm(w.customers) {
			id, count := i+1, between(rng, 5, 15)
			delivered := id <= w.deliveredAtLoad()
			carrier, deliveryDate := "NULL", "NULL"
			if delivered {
				carrier = fmt.Sprint(between(rng, 1, 10))
				deliveryDate = "'" + now + "'"
			} else {
				undelivered.add("%d, %d, %d", warehouse, d, id)
			}
			orders.add("%d, %d, %d, %d, '%s', %s, %d, 1", warehouse, d, id, customer+1, now, carrier, count)
			for number := 1; number <= count; number++ {
				amount := 0
				if !delivered {
					amount = between(rng, 1, 999_999)
				}
				lines.add("%d, %d, %d, %d, %d, %d, %s, 5, %s, '%s'", warehouse, d, id, number,
					between(rng, 1, w.items), warehouse, deliveryDate, money(amount), alphanumeric(rng, 24, 24))
			}
		}
	}
	orders.flush()
	lines.flush()
	undelivered.flush()
}

// deliveredAtLoad returns the number of delivered orders that each district starts with.
func (w *TPCC) deliveredAtLoad() int { return w.customers * 7 / 10 }

// randomAddress returns the values of two streets, a city, a state and a zip code.
func randomAddress(rng *rand.Rand) string {
	return fmt.Sprintf("'%s', '%s', '%s', '%s', '%s11111'", alphanumeric(rng, 10, 20), alphanumeric(rng, 10, 20),
		alphanumeric(rng, 10, 20), randomString(rng, "ABCDEFGHIJKLMNOPQRSTUVWXYZ", 2), digits(rng, 4))
}

func digits(rng *rand.Rand, n int) string { return randomString(rng, "0123456789", n) }

// itemData returns a value for i_data or s_data, a tenth of which mark a brand.
func itemData(rng *rand.Rand) string {
	const brand = "ORIGINAL"
	data := alphanumeric(rng, 26, 50)
	if !chance(rng, 10) {
		return data
	}
	at := between(rng, 0, len(data)-len(brand))
	return data[:at] + brand + data[at+len(brand):]
}

// lastName spells a number below 1,000 with one syllable for each digit (clause 4.3.2.3).
func lastName(n int) string {
	syllables := [...]string{"BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"}
	return syllables[n/100] + syllables[n/10%10] + syllables[n%10]
}

func timestamp() string { return time.Now().UTC().Format(time.DateTime) }
