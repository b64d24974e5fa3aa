SELECT outcome, status, SUM(qty), SUM(price), SUM(price * (1 - rebate)) AS net,
  SUM(price * (1 - rebate) * (1 + tax)) AS gross, AVG(qty), AVG(price), AVG(rebate), COUNT(*)
FROM line WHERE sent <= DATE '2021-11-01' - INTERVAL 80 DAY GROUP BY outcome, status ORDER BY outcome, status;

SELECT v.balance, v.name, t.name, p.id, p.brand, v.phone, v.note FROM product p, vendor v, offer o, state t, zone z
WHERE p.id = o.product_id AND v.id = o.vendor_id AND p.size < 4 AND p.kind LIKE '%oiled' AND v.state_id = t.id
  AND t.zone_id = z.id AND z.name = 'Zone 2' AND o.cost = (
    SELECT MIN(cost) FROM offer, vendor, state, zone WHERE product_id = p.id AND vendor.id = vendor_id
      AND state_id = state.id AND zone_id = zone.id AND zone.name = 'Zone 2')
ORDER BY v.balance DESC, t.name, v.name, p.id LIMIT 100;

SELECT sale_id, SUM(price * (1 - rebate)) AS net, placed, priority FROM buyer b, sale s, line
WHERE trade = 'mining' AND b.id = buyer_id AND sale_id = s.id AND placed < DATE '2018-04-10' AND sent > DATE '2018-04-10'
GROUP BY sale_id, placed, priority ORDER BY net DESC, sale_id LIMIT 10;

SELECT priority, COUNT(*) AS delays FROM sale
WHERE placed >= DATE '2016-04-01' AND placed < DATE '2016-04-01' + INTERVAL 3 MONTH
  AND EXISTS (SELECT * FROM line WHERE sale_id = id AND due < arrived)
GROUP BY priority ORDER BY priority;

SELECT t.name, SUM(price * (1 - rebate)) AS net FROM buyer b, sale s, line, vendor v, state t, zone z
WHERE b.id = buyer_id AND sale_id = s.id AND vendor_id = v.id AND b.state_id = v.state_id AND v.state_id = t.id
  AND zone_id = z.id AND z.name = 'Zone 3' AND placed >= DATE '2017-01-01' AND placed < DATE '2018-01-01'
GROUP BY t.name ORDER BY net DESC, t.name;

SELECT SUM(price * rebate) AS forgone FROM line
WHERE sent >= DATE '2017-01-01' AND sent < DATE '2018-01-01' AND rebate BETWEEN 0.04 - 0.01 AND 0.04 + 0.01 AND qty < 25;

SELECT origin, target, yr, SUM(net) FROM (
  SELECT a.name AS origin, c.name AS target, EXTRACT(YEAR FROM sent) AS yr, price * (1 - rebate) AS net
  FROM vendor v, line, sale s, buyer b, state a, state c
  WHERE v.id = vendor_id AND s.id = sale_id AND b.id = buyer_id AND v.state_id = a.id AND b.state_id = c.id
    AND (a.name = 'State 4' AND c.name = 'State 9' OR a.name = 'State 9' AND c.name = 'State 4')
    AND sent BETWEEN DATE '2018-01-01' AND DATE '2019-12-31') AS flows
GROUP BY origin, target, yr ORDER BY origin, target, yr;

SELECT yr, SUM(CASE WHEN origin = 'State 5' THEN net ELSE 0 END) / SUM(net) AS part FROM (
  SELECT EXTRACT(YEAR FROM placed) AS yr, price * (1 - rebate) AS net, c.name AS origin
  FROM product p, vendor v, line, sale s, buyer b, state a, state c, zone z
  WHERE p.id = product_id AND v.id = vendor_id AND sale_id = s.id AND buyer_id = b.id AND b.state_id = a.id
    AND a.zone_id = z.id AND z.name = 'Zone 1' AND v.state_id = c.id AND kind = 'basic waxed'
    AND placed BETWEEN DATE '2018-01-01' AND DATE '2019-12-31') AS market
GROUP BY yr ORDER BY yr;

SELECT origin, yr, SUM(margin) FROM (
  SELECT t.name AS origin, EXTRACT(YEAR FROM placed) AS yr, price * (1 - rebate) - cost * qty AS margin
  FROM product p, vendor v, line l, offer o, sale s, state t
  WHERE v.id = l.vendor_id AND o.vendor_id = l.vendor_id AND o.product_id = l.product_id AND p.id = l.product_id
    AND s.id = sale_id AND state_id = t.id AND p.name LIKE '%cedar%') AS margins
GROUP BY origin, yr ORDER BY origin, yr DESC;

SELECT b.id, b.name, SUM(price * (1 - rebate)) AS refunded, balance, t.name, phone, b.note
FROM buyer b, sale s, line, state t
WHERE b.id = buyer_id AND sale_id = s.id AND placed >= DATE '2016-07-01' AND placed < DATE '2016-10-01'
  AND outcome = 'R' AND state_id = t.id
GROUP BY b.id, b.name, balance, phone, t.name, b.note ORDER BY refunded DESC, b.id LIMIT 20;

SELECT product_id, SUM(cost * stock) AS worth FROM offer, vendor v, state t
WHERE vendor_id = v.id AND state_id = t.id AND t.name = 'State 7' GROUP BY product_id
HAVING SUM(cost * stock) > (SELECT SUM(cost * stock) * 0.001 FROM offer, vendor v, state t
  WHERE vendor_id = v.id AND state_id = t.id AND t.name = 'State 7')
ORDER BY worth DESC, product_id;

SELECT carrier, SUM(CASE WHEN priority = 'rush' OR priority = 'high' THEN 1 ELSE 0 END) AS urgent,
  SUM(CASE WHEN priority <> 'rush' AND priority <> 'high' THEN 1 ELSE 0 END) AS relaxed
FROM sale, line WHERE id = sale_id AND carrier IN ('post', 'sea') AND due < arrived AND sent < due
  AND arrived >= DATE '2017-01-01' AND arrived < DATE '2018-01-01'
GROUP BY carrier ORDER BY carrier;

SELECT sales, COUNT(*) AS buyers FROM (
  SELECT b.id, COUNT(s.id) AS sales FROM buyer b LEFT JOIN sale s ON b.id = buyer_id AND s.note NOT LIKE '%gift%wrap%'
  GROUP BY b.id) AS activity
GROUP BY sales ORDER BY buyers DESC, sales DESC;

SELECT 100.00 * SUM(CASE WHEN kind LIKE 'outlet%' THEN price * (1 - rebate) ELSE 0 END) / SUM(price * (1 - rebate)) AS pct
FROM line, product WHERE product_id = id AND sent >= DATE '2018-06-01' AND sent < DATE '2018-07-01';

WITH turnover (vendor_id, net) AS (
  SELECT vendor_id, SUM(price * (1 - rebate)) FROM line
  WHERE sent >= DATE '2019-01-01' AND sent < DATE '2019-04-01' GROUP BY vendor_id)
SELECT id, name, phone, net FROM vendor, turnover WHERE id = vendor_id AND net = (SELECT MAX(net) FROM turnover)
ORDER BY id;

SELECT brand, kind, size, COUNT(DISTINCT vendor_id) AS vendors FROM offer, product
WHERE id = product_id AND brand <> 'Brand 8' AND kind NOT LIKE 'plus raw%' AND size IN (2, 7, 11, 20, 28, 33, 41, 47)
  AND vendor_id NOT IN (SELECT id FROM vendor WHERE note LIKE '%late%refund%')
GROUP BY brand, kind, size ORDER BY vendors DESC, brand, kind, size;

SELECT SUM(price) / 7.0 AS yearly FROM line, product
WHERE id = product_id AND brand = 'Brand 3' AND pack = 'crate'
  AND qty < (SELECT 0.2 * AVG(qty) FROM line WHERE product_id = id);

SELECT b.name, b.id, s.id, placed, total, SUM(qty) FROM buyer b, sale s, line
WHERE s.id IN (SELECT sale_id FROM line GROUP BY sale_id HAVING SUM(qty) > 180) AND b.id = buyer_id AND s.id = sale_id
GROUP BY b.name, b.id, s.id, placed, total ORDER BY total DESC, s.id LIMIT 100;

SELECT SUM(price * (1 - rebate)) AS net FROM line, product
WHERE (id = product_id AND brand = 'Brand 1' AND pack IN ('box', 'bag') AND qty BETWEEN 2 AND 12
    AND size BETWEEN 1 AND 15 AND carrier IN ('air', 'van'))
  OR (id = product_id AND brand = 'Brand 2' AND pack IN ('tube', 'tray') AND qty BETWEEN 12 AND 22
    AND size BETWEEN 1 AND 25 AND carrier IN ('air', 'van'))
  OR (id = product_id AND brand = 'Brand 6' AND pack IN ('crate', 'roll') AND qty BETWEEN 22 AND 32
    AND size BETWEEN 1 AND 35 AND carrier IN ('air', 'van'));

SELECT v.name, phone FROM vendor v, state t
WHERE v.id IN (
    SELECT vendor_id FROM offer o WHERE product_id IN (SELECT id FROM product WHERE name LIKE 'teak d%')
      AND stock > (SELECT 0.5 * SUM(qty) FROM line l WHERE l.product_id = o.product_id AND l.vendor_id = o.vendor_id
        AND sent >= DATE '2017-01-01' AND sent < DATE '2018-01-01'))
  AND state_id = t.id AND t.name LIKE 'State 2_'
ORDER BY v.name;

SELECT v.name, COUNT(*) AS delays FROM vendor v, line a, sale s, state t
WHERE v.id = a.vendor_id AND s.id = a.sale_id AND s.status = 'C' AND a.arrived > a.due
  AND EXISTS (SELECT * FROM line b WHERE b.sale_id = a.sale_id AND b.vendor_id <> a.vendor_id)
  AND NOT EXISTS (SELECT * FROM line c WHERE c.sale_id = a.sale_id AND c.vendor_id <> a.vendor_id AND c.arrived > c.due)
  AND state_id = t.id AND t.name = 'State 12'
GROUP BY v.name ORDER BY delays DESC, v.name LIMIT 100;

SELECT prefix, COUNT(*), SUM(balance) FROM (
  SELECT SUBSTRING(phone, 1, 2) AS prefix, balance FROM buyer b
  WHERE SUBSTRING(phone, 1, 2) IN ('11', '14', '16', '21', '25', '28', '33')
    AND balance > (SELECT AVG(balance) FROM buyer
      WHERE balance > 0.00 AND SUBSTRING(phone, 1, 2) IN ('11', '14', '16', '21', '25', '28', '33'))
    AND NOT EXISTS (SELECT * FROM sale WHERE buyer_id = b.id)) AS prospects
GROUP BY prefix ORDER BY prefix;
