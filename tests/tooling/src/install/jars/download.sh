# Usage: download.sh MIRROR KEYRING, in an empty directory
# Downloads ZooKeeper and the libraries of its server from Debian unstable, and writes lib/, licenses/,
# `sources` and `class-version`. APT verifies the signatures, and keeps its state in this directory.
set -euo pipefail

packages=(lib{zookeeper,netty,netty-buffer,netty-common,jctools,slf4j,dropwizard-metrics,snappy,commons-io}-java)
jars=(
  zookeeper{,-jute} slf4j-{api,simple} commons-io jctools-core metrics-core snappy-java
  netty-{buffer,codec,common,handler,resolver,transport,transport-native-epoll,transport-native-unix-common}
)

mkdir -p lib licenses work/{lists/partial,empty}
cd work
echo "deb [signed-by=$2] $1 unstable main" >sources.list
# The machine's other settings, such as proxies, apply. Its hooks would modify its own state.
cat >apt.conf <<END
#clear APT::Update;
#clear APT::Default-Release;
Dir::Etc { SourceList "$PWD/sources.list"; SourceParts "$PWD/empty"; };
Dir::Etc { Preferences "/dev/null"; PreferencesParts "$PWD/empty"; };
Dir::State { Lists "$PWD/lists"; status "/dev/null"; };
Dir::Cache "$PWD";
Acquire { Languages "none"; AllowInsecureRepositories "false"; };
APT::Get::AllowUnauthenticated "false";
END
apt-get -qq -c apt.conf update --error-on=any
apt-get -qq -c apt.conf download "${packages[@]}"

for package in *.deb; do
  dpkg-deb --extract "$package" .
  dpkg-deb --show --showformat '${Package} ${Version} (source: ${source:Package} ${source:Version})\n' "$package"
done >../sources
for package in "${packages[@]}"; do
  mkdir "../licenses/$package"
  cp "usr/share/doc/$package/copyright" "../licenses/$package"
  find "usr/share/doc/$package/" -name 'NOTICE*' -exec cp -t "../licenses/$package" {} +
done
for jar in "${jars[@]}"; do
  cp --dereference "usr/share/java/$jar.jar" ../lib
  unzip -qo "../lib/$jar.jar" '*.class' -d classes
done
# Its Class-Path would give the jars in /usr/share/java precedence over ours.
zip -q --delete ../lib/zookeeper.jar META-INF/MANIFEST.MF
# The eighth byte of a class file is its major version. A runtime ignores later versions below META-INF.
find classes -name '*.class' ! -path '*/META-INF/*' ! -name module-info.class -exec head -qc8 {} + |
  od -An -v -tu1 -w8 | awk '$8 > max { max = $8 } END { print max }' >../class-version
