package packed

// MariaDB supported fractional seconds before MySQL did, in its own "hires" formats. Tables created
// before 10.1 or with mysql56_temporal_format=OFF still use them. A value is a big-endian count of
// the column's smallest unit. The sizes and constants were determined by experiment.

// Encoded sizes in bytes, indexed by fractional seconds precision. Precision 0 uses the pre-5.6
// formats.
const (
	hiresTime     = "\x03\x04\x04\x05\x05\x05\x06"
	hiresDateTime = "\x08\x06\x06\x07\x07\x07\x08"
	hiresSeconds  = "\x00\x01\x01\x02\x02\x03\x03"
)

// HiresSizes returns the sizes in bytes of hires TIME, DATETIME and TIMESTAMP values with 1 to 6
// fractional digits.
func HiresSizes(digits int) (time, datetime, timestamp int) {
	return int(hiresTime[digits]), int(hiresDateTime[digits]), 4 + int(hiresSeconds[digits])
}

// pow10 returns 10 to the power of digits.
func pow10(digits int) int64 {
	n := int64(1)
	for range digits {
		n *= 10
	}
	return n
}

// setSeconds stores the fractional part of n in m and returns the whole seconds.
func (m *temporal) setSeconds(n int64, digits int) int64 {
	u := pow10(digits)
	m.micros = int(n % u * pow10(maxFractionDigits-digits))
	return n / u
}

// AppendHiresTime appends the text of a hires TIME, which is stored as an offset from the smallest
// TIME.
func AppendHiresTime(dst, raw []byte, digits int) []byte {
	const zero = 3020400 // 838:59:59 plus one, in seconds
	var m temporal
	n := int64(BigEndian(raw)) - zero*pow10(digits)
	if n < 0 {
		m.negative, n = true, -n
	}
	s := int(m.setSeconds(n, digits))
	m.hour, m.minute, m.sec = s/3600, s/60%60, s%60
	return m.appendClock(dst, digits)
}

// AppendHiresDateTime appends the text of a hires DATETIME, which is encoded with 13 months per
// year and 32 days per month.
func AppendHiresDateTime(dst, raw []byte, digits int) []byte {
	var m temporal
	s := int(m.setSeconds(int64(BigEndian(raw)&(1<<63-1)), digits))
	m.hour, m.minute, m.sec = s/3600%24, s/60%60, s%60
	m.setDay(uint64(s / 86400))
	return m.appendDateTime(dst, digits)
}

// AppendHiresTimestamp appends the text of a hires TIMESTAMP in UTC.
func AppendHiresTimestamp(dst, raw []byte, digits int) []byte {
	m := timestampOf(BigEndian(raw[:4]), int(int64(BigEndian(raw[4:]))*pow10(maxFractionDigits-digits)))
	return m.appendDateTime(dst, digits)
}
