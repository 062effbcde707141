# A CA, unless you already have one.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 -subj "/CN=Example CA" \
  -addext keyUsage=critical,keyCertSign -keyout ca.key -out ca.pem

# A node certificate contains the node ID and the name node.taskd, which all nodes share.
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=n1 \
  -addext subjectAltName=DNS:node.taskd,DNS:n1 -addext extendedKeyUsage=serverAuth,clientAuth -keyout n1.key -out n1.csr
openssl x509 -req -in n1.csr -CA ca.pem -CAkey ca.key -days 365 -copy_extensions copy -out n1.crt

# A client certificate contains only the client's name.
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=ada \
  -addext subjectAltName=DNS:ada -addext extendedKeyUsage=clientAuth -keyout ada.key -out ada.csr
openssl x509 -req -in ada.csr -CA ca.pem -CAkey ca.key -days 365 -copy_extensions copy -out ada.crt

# Combine the files into a bundle like those from taskd cert.
cat ada.key ada.crt ca.pem >ada.pem
